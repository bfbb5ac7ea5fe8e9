import jakarta.servlet.http.*;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.util.*;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.*;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.data.*;
import org.apache.iceberg.data.Record;
import org.apache.iceberg.deletes.*;
import org.apache.iceberg.expressions.*;
import org.apache.iceberg.hadoop.HadoopTables;
import org.apache.iceberg.io.*;
import org.apache.iceberg.rest.*;
import org.apache.iceberg.types.Types;
import org.eclipse.jetty.ee10.servlet.*;
import org.eclipse.jetty.server.*;

/**
 * Iceberg's reference REST catalog on loopback, with its warehouse in the directory that the argument names.
 *
 * Beside it, /java/ACTION?table=T lets Iceberg's own library act as another reader or writer. T is a name in the catalog, or the path of a
 * table without one.
 */
public class Catalog extends HttpServlet {
  static final Configuration HADOOP = new Configuration();
  static org.apache.iceberg.catalog.Catalog catalog;

  public static void main(String[] arguments) throws Exception {
    HADOOP.set("fs.file.impl", "org.apache.hadoop.fs.RawLocalFileSystem");
    var options = Map.of("type", "jdbc", "uri", "jdbc:sqlite:" + arguments[0] + "/catalog.db", "clients", "1", "warehouse", "file://" + arguments[0]);
    catalog = CatalogUtil.buildIcebergCatalog("tests", options, HADOOP);
    var servlets = new ServletContextHandler();
    servlets.addServlet(new ServletHolder(new RESTCatalogServlet(new RESTCatalogAdapter(catalog))), "/*");
    servlets.addServlet(new ServletHolder(new Catalog()), "/java/*");
    var server = new Server(new InetSocketAddress("127.0.0.1", 0));
    server.setHandler(servlets);
    server.start();
    System.out.println("port " + ((ServerConnector) server.getConnectors()[0]).getLocalPort());
  }

  @Override
  protected void doGet(HttpServletRequest request, HttpServletResponse response) throws IOException {
    response.setCharacterEncoding("UTF-8");
    var out = response.getWriter();
    var name = request.getParameter("table");
    try {
      if (request.getPathInfo().equals("/example")) {
        example(name);
        return;
      }
      var table = name.startsWith("/") ? new HadoopTables(HADOOP).load(name) : catalog.loadTable(TableIdentifier.parse(name));
      var where = request.getParameter("where");
      var filter = where == null ? Expressions.alwaysTrue() : ExpressionParser.fromJson(where, table.schema());
      var snapshot = request.getParameter("snapshot");
      switch (request.getPathInfo()) {
        case "/rows" -> {
          var scan = IcebergGenerics.read(table).where(filter);
          for (var row : (snapshot == null ? scan : scan.useSnapshot(Long.parseLong(snapshot))).build()) out.println(line(row, table.schema()));
        }
        case "/lineage" -> {
          var schema = MetadataColumns.schemaWithRowLineage(table.schema());
          for (var row : IcebergGenerics.read(table).project(schema).build()) out.println(line(row, schema));
        }
        case "/files" -> table.newScan().filter(filter).planFiles().forEach(task -> out.println(task.file().location()));
        case "/snapshots" -> table.snapshots().forEach(one -> out.println(one.snapshotId() + "\t" + one.operation()));
        case "/alter" -> {
          for (var change : request.getParameter("changes").split("; ")) alter(table, change.split(" "));
        }
        case "/compact" -> compact(table);
        case "/upsert" -> upsert(table, Long.parseLong(request.getParameter("id")), Long.parseLong(request.getParameter("n")));
        case "/expire" -> table.expireSnapshots().expireOlderThan(Long.MAX_VALUE).commit();
        case "/manifests" -> table.rewriteManifests().clusterBy(file -> 0).commit();
        case "/rollback" -> table.manageSnapshots().rollbackTo(Long.parseLong(snapshot)).commit();
        case "/tag" -> table.manageSnapshots().createTag("kept", Long.parseLong(snapshot)).commit();
        case "/drop" -> catalog.dropTable(TableIdentifier.parse(name), true);
        default -> throw new IllegalArgumentException("there is no such action");
      }
    } catch (Exception error) {
      response.setStatus(500);
      error.printStackTrace(out);
    }
  }

  /** Commits one change of the schema or the partitions. Its words are a verb, a column, and perhaps an argument. */
  static void alter(Table table, String[] words) {
    var column = words[1];
    var dot = column.lastIndexOf('.');
    PendingUpdate<?> update = switch (words[0]) {
      case "add" -> table.updateSchema().addColumn(dot < 0 ? null : column.substring(0, dot), column.substring(dot + 1), Types.fromPrimitiveString(words[2]));
      case "rename" -> table.updateSchema().renameColumn(column, words[2]);
      case "drop" -> table.updateSchema().deleteColumn(column);
      case "default" -> table.updateSchema().updateColumnDefault(column, Expressions.lit(Long.parseLong(words[2])));
      case "partition" -> table.updateSpec().addField(column);
      case "bucket" -> table.updateSpec().addField(Expressions.bucket(column, 1000));
      default -> throw new IllegalArgumentException("there is no such change");
    };
    update.commit();
  }

  /** The values of a row with tabs between them. A row may have further ones that its deletes needed. */
  static String line(Record row, Schema schema) {
    var line = new StringJoiner("\t");
    for (var index = 0; index < schema.columns().size(); index++) {
      line.add(row.get(index) instanceof java.nio.ByteBuffer bytes ? Arrays.toString(org.apache.iceberg.util.ByteBuffers.toByteArray(bytes)) : String.valueOf(row.get(index)));
    }
    return line.toString();
  }

  static OutputFileFactory newFiles(Table table, FileFormat format) {
    return OutputFileFactory.builderFor(table, 0, 0).format(format).build();
  }

  /** A file for each partition of the rows. */
  static List<DataFile> write(Table table, List<Record> rows) throws IOException {
    var writer = new FanoutDataWriter<>(new GenericFileWriterFactory.Builder(table).build(), newFiles(table, FileFormat.PARQUET), table.io(), Long.MAX_VALUE);
    var partition = new PartitionKey(table.spec(), table.schema());
    for (var row : rows) {
      partition.partition(new InternalRecordWrapper(table.schema().asStruct()).wrap(row));
      writer.write(row, table.spec(), partition);
    }
    writer.close();
    return writer.result().dataFiles();
  }

  /** Moves every row to another file and position. */
  static void compact(Table table) throws IOException {
    var snapshot = table.currentSnapshot().snapshotId();
    var rows = new ArrayList<Record>();
    IcebergGenerics.read(table).useSnapshot(snapshot).build().forEach(rows::add);
    if (rows.isEmpty()) return;
    Collections.reverse(rows);
    var rewrite = table.newRewrite().validateFromSnapshot(snapshot);
    for (var task : table.newScan().useSnapshot(snapshot).planFiles()) {
      rewrite.deleteFile(task.file());
      task.deletes().forEach(rewrite::deleteFile);
    }
    write(table, rows).forEach(rewrite::addFile);
    rewrite.commit();
  }

  /** Replaces the row with an id as Flink does, by an equality delete. */
  static void upsert(Table table, long id, long n) throws IOException {
    var key = table.schema().select("id");
    var writers = new GenericFileWriterFactory.Builder(table).equalityFieldIds(new int[] {key.findField("id").fieldId()}).equalityDeleteRowSchema(key).build();
    var keys = writers.newEqualityDeleteWriter(newFiles(table, FileFormat.PARQUET).newOutputFile(), table.spec(), null);
    keys.write(GenericRecord.create(key).copy("id", id));
    keys.close();
    var row = GenericRecord.create(table.schema()).copy("id", id, "n", n);
    table.newRowDelta().addDeletes(keys.toDeleteFile()).addRows(write(table, List.of(row)).get(0)).commit();
  }

  /** Creates a table with all three kinds of deletes, whose columns and partitions have changed. */
  static void example(String name) throws IOException {
    var id = Types.NestedField.required(1, "id", Types.LongType.get());
    var schema = new Schema(id, Types.NestedField.optional(2, "old", Types.StringType.get()), Types.NestedField.optional(3, "n", Types.IntegerType.get()),
        Types.NestedField.optional(4, "reused", Types.StringType.get()));
    var identifier = TableIdentifier.parse(name);
    ((org.apache.iceberg.catalog.SupportsNamespaces) catalog).createNamespace(identifier.namespace());
    var table = catalog.createTable(identifier, schema);
    var rows = new ArrayList<Record>();
    for (long n = 0; n < 20; n++) rows.add(GenericRecord.create(schema).copy(Map.of("id", n, "old", "a" + n, "n", (int) n, "reused", "dropped")));
    var first = write(table, rows.subList(0, 10)).get(0);
    var second = write(table, rows.subList(10, 20)).get(0);
    table.newAppend().appendFile(first).appendFile(second).commit();

    var writers = new GenericFileWriterFactory.Builder(table).equalityFieldIds(new int[] {1}).equalityDeleteRowSchema(new Schema(id)).build();
    var files = newFiles(table, FileFormat.PARQUET);
    var positions = writers.newPositionDeleteWriter(files.newOutputFile(), table.spec(), null);
    for (var file : new TreeSet<>(List.of(first.location(), second.location()))) positions.write(PositionDelete.<Record>create().set(file, 1));
    positions.close();
    var keys = writers.newEqualityDeleteWriter(files.newOutputFile(), table.spec(), null);
    for (long key : List.of(2L, 3L, 12L)) keys.write(GenericRecord.create(new Schema(id)).copy("id", key));
    keys.close();
    // the deletes of a commit spare its own rows
    table.newRowDelta().addDeletes(positions.toDeleteFile()).addDeletes(keys.toDeleteFile()).addRows(write(table, rows.subList(3, 4)).get(0)).commit();

    table.updateProperties().set("format-version", "3").commit();
    var vectors = new BaseDVFileWriter(newFiles(table, FileFormat.PUFFIN), path -> null);
    for (long position : List.of(1L, 5L)) vectors.delete(second.location(), position, table.spec(), null);
    vectors.close();
    table.newRowDelta().validateFromSnapshot(table.currentSnapshot().snapshotId()).addDeletes(vectors.result().deleteFiles().get(0)).commit();

    table.updateSchema().renameColumn("old", "name").updateColumn("n", Types.LongType.get()).deleteColumn("reused").commit();
    table.updateSchema().addColumn("reused", Types.StringType.get()).addColumn("filled", Types.LongType.get(), null, Expressions.lit(7L)).commit();
    table.updateSpec().addField("名前", Expressions.truncate("name", 1)).commit();
    var late = GenericRecord.create(table.schema()).copy(Map.of("id", 2L, "name", "b", "n", 1L << 40, "reused", "new", "filled", 8L));
    table.newAppend().appendFile(write(table, List.of(late)).get(0)).commit();
  }
}
