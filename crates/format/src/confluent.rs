//! The forms of Confluent's serializers that are more than a schema id before a record of Avro or Protobuf.
//!
//! Each wraps the decoder or the settings of a format, which knows nothing of it: a GUID in place of the id, an id before JSON, and an Avro
//! value that is not a record.

pub(crate) mod avro_scalars;
pub(crate) mod guids;
pub(crate) mod json_schema;
