import com.sun.management.GarbageCollectionNotificationInfo;
import com.sun.management.OperatingSystemMXBean;
import java.lang.management.ManagementFactory;
import java.lang.management.MemoryUsage;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicLong;
import javax.management.Notification;
import javax.management.NotificationEmitter;
import javax.management.openmbean.CompositeData;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

/**
 * Runs the SQL files that standard input names, with the parallelism that the argument gives. For the last statement of each file, it
 * prints the CPU seconds, the memory in MiB and the elapsed seconds, without planning.
 */
public class Race {
  /** The most that was in use after a garbage collection. Resident memory would only show the size of the heap that we chose. */
  private static final AtomicLong peakBytes = new AtomicLong();

  public static void main(String[] arguments) {
    for (var collector : ManagementFactory.getGarbageCollectorMXBeans()) {
      ((NotificationEmitter) collector).addNotificationListener(Race::onCollection, null, null);
    }
    // Flink's threads would keep the JVM alive after this method.
    try (var files = new Scanner(System.in)) {
      while (files.hasNextLine()) {
        run(arguments[0], Files.readString(Path.of(files.nextLine())));
      }
      System.exit(0);
    } catch (Throwable failure) {
      failure.printStackTrace();
      System.exit(1);
    }
  }

  private static void onCollection(Notification notification, Object unused) {
    var pools = GarbageCollectionNotificationInfo.from((CompositeData) notification.getUserData()).getGcInfo().getMemoryUsageAfterGc();
    peakBytes.accumulateAndGet(pools.values().stream().mapToLong(MemoryUsage::getUsed).sum(), Math::max);
  }

  private static void run(String parallelism, String script) throws Exception {
    System.gc();
    var memory = ManagementFactory.getMemoryMXBean();
    long idleBytes = memory.getHeapMemoryUsage().getUsed() + memory.getNonHeapMemoryUsage().getUsed();
    var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
    TableEnvironment flink = TableEnvironment.create(EnvironmentSettings.inStreamingMode());
    flink.getConfig().set("parallelism.default", parallelism).set("pipeline.object-reuse", "true").set("table.local-time-zone", "UTC");
    flink.getConfig().set("restart-strategy.type", "none");
    for (String address : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
      flink.getConfig().set(address, "127.0.0.1");
    }
    TableResult last = null;
    for (String statement : script.split(";\n")) {
      if (statement.startsWith("SET ")) {
        String[] quoted = statement.split("'");
        flink.getConfig().set(quoted[1], quoted[3]);
      } else {
        last = flink.executeSql(statement);
      }
    }
    // A short job may end before the next collection.
    peakBytes.set(idleBytes);
    long cpu = system.getProcessCpuTime();
    long start = System.nanoTime();
    last.await();
    System.out.println((system.getProcessCpuTime() - cpu) / 1e9 + " " + (peakBytes.get() >> 20) + " " + (System.nanoTime() - start) / 1e9);
  }
}
