// Writes or reads records with Amazon's serializers for Glue's registry. amazon_serde.py runs it.

import com.amazonaws.services.schemaregistry.deserializers.GlueSchemaRegistryKafkaDeserializer;
import com.amazonaws.services.schemaregistry.serializers.GlueSchemaRegistryKafkaSerializer;
import com.amazonaws.services.schemaregistry.serializers.json.JsonDataWithSchema;
import com.google.protobuf.DescriptorProtos.DescriptorProto;
import com.google.protobuf.DescriptorProtos.FieldDescriptorProto;
import com.google.protobuf.DescriptorProtos.FileDescriptorProto;
import com.google.protobuf.Descriptors;
import com.google.protobuf.DynamicMessage;
import java.util.HexFormat;
import java.util.Map;
import org.apache.avro.SchemaBuilder;
import org.apache.avro.generic.GenericRecordBuilder;

public class AmazonSerde {
    /** The arguments are Glue's URL, and the records to read in hexadecimal digits. Without any, records are written. */
    public static void main(String[] arguments) throws Exception {
        if (arguments.length == 1) {
            for (String compression : new String[] {"NONE", "ZLIB"}) {
                int id = compression.equals("NONE") ? 1 : 2;
                write(arguments[0], "AVRO", compression, avro(id));
                write(arguments[0], "JSON", compression, json(id));
                write(arguments[0], "PROTOBUF", compression, protobuf(id));
            }
        }
        var deserializer = new GlueSchemaRegistryKafkaDeserializer(Map.of("region", "eu-west-1", "endpoint", arguments[0],
            "avroRecordType", "GENERIC_RECORD", "protobufMessageType", "DYNAMIC_MESSAGE"));
        for (int index = 1; index < arguments.length; index++) {
            Object value = deserializer.deserialize("orders", HexFormat.of().parseHex(arguments[index]));
            String text = value instanceof JsonDataWithSchema json ? json.getPayload() : value.toString();
            System.out.println(text.replace('\n', ' '));
        }
        System.exit(0);
    }

    static void write(String url, String format, String compression, Object value) {
        var serializer = new GlueSchemaRegistryKafkaSerializer(Map.of("region", "eu-west-1", "endpoint", url, "registry.name", "shop",
            "dataFormat", format, "compression", compression, "schemaAutoRegistrationEnabled", true));
        String topic = format.toLowerCase();
        System.out.println(topic + " " + HexFormat.of().formatHex(serializer.serialize(topic, value)));
    }

    static Object avro(int id) {
        var schema = SchemaBuilder.record("Order").fields().requiredLong("id").requiredString("item").endRecord();
        return new GenericRecordBuilder(schema).set("id", (long) id).set("item", "tea").build();
    }

    static Object json(int id) {
        String schema = "{\"type\":\"object\",\"properties\":{\"id\":{\"type\":\"integer\"},\"item\":{\"type\":\"string\"}}}";
        return JsonDataWithSchema.builder(schema, "{\"id\":" + id + ",\"item\":\"tea\"}").build();
    }

    /** The message is the first in its file, and the third by its name. */
    static Object protobuf(int id) throws Exception {
        var number = FieldDescriptorProto.newBuilder().setName("id").setNumber(1).setType(FieldDescriptorProto.Type.TYPE_INT64);
        var item = FieldDescriptorProto.newBuilder().setName("item").setNumber(2).setType(FieldDescriptorProto.Type.TYPE_STRING);
        var order = DescriptorProto.newBuilder().setName("Order").addField(number).addField(item);
        var street = DescriptorProto.newBuilder().setName("Street").addField(item);
        var address = DescriptorProto.newBuilder().setName("Address").addField(item).addNestedType(street);
        var file = FileDescriptorProto.newBuilder().setName("order.proto").setPackage("shop").setSyntax("proto3");
        var built = Descriptors.FileDescriptor.buildFrom(file.addMessageType(order).addMessageType(address).build(), new Descriptors.FileDescriptor[0]);
        var type = built.findMessageTypeByName("Order");
        return DynamicMessage.newBuilder(type).setField(type.findFieldByName("id"), (long) id).setField(type.findFieldByName("item"), "tea").build();
    }
}
