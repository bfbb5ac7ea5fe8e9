//! Requests about the cluster, its topics and their configuration.

use crate::entry::JournalEntry;
use crate::protocol::{ApiResult, ErrorCode, Request, SUPPORTED, code};
use crate::server::Server;
use crate::transactions;
use crate::wire::{Reader, WireResult, Writer};

const CLUSTER_ID: &str = "highwater-development";
const CLEANUP_POLICY: &str = "cleanup.policy";
/// Id of the only broker.
const BROKER_ID: i32 = 1;
/// Kafka's numbers for resource types, for the source of a configuration value, and for its type.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const FROM_DEFAULT: i8 = 5;
const UNKNOWN_TYPE: i8 = 0;
/// Value of "authorized operations" if the client has not requested them.
const NOT_REQUESTED: i32 = i32::MIN;

impl Server {
    pub fn on_api_versions(&self, request: &Request, out: &mut Writer) {
        write_api_versions(out, request.version, 0);
    }

    pub fn on_metadata(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let version = request.version;
        let requested = input.list_or_null(|input| {
            if version >= 10 {
                input.uuid()?; // topic id: zero, because clients ask by name before version 12
            }
            let name = input.text()?;
            input.tags()?;
            Ok(name)
        })?;
        let may_create = version < 4 || input.bool()?;
        // Version 0 has no null: there an empty list asks for all topics.
        let names = match requested.filter(|names| version > 0 || !names.is_empty()) {
            None => self.topics.names(),
            Some(names) => names,
        };
        let mut coordinator = self.coordinator();
        for name in names.iter().filter(|name| may_create && self.topics.get(name).is_none()) {
            // A refused name is reported with the others below.
            let _ = coordinator.create_topic(&self.topics, name, self.config.default_partitions);
        }
        let uuids: Vec<[u8; 16]> = names.iter().map(|name| coordinator.topic_uuid(name).unwrap_or_default()).collect();
        drop(coordinator);
        if version >= 3 {
            out.i32(0);
        }
        out.list([BROKER_ID], |out, broker| {
            out.i32(broker);
            self.write_address(out);
            if version >= 1 {
                out.text_or_null(None); // rack
            }
            out.tags();
        });
        if version >= 2 {
            out.text(CLUSTER_ID);
        }
        if version >= 1 {
            out.i32(BROKER_ID); // the controller
        }
        out.list(names.iter().zip(&uuids), |out, (name, uuid)| {
            let topic = self.topics.get(name);
            out.i16(match topic {
                Some(_) => 0,
                None if crate::topics::is_valid_name(name) => ErrorCode::UnknownTopicOrPartition as i16,
                None => ErrorCode::InvalidTopic as i16,
            });
            out.text(name);
            if version >= 10 {
                out.raw(uuid);
            }
            if version >= 1 {
                out.bool(false); // is internal
            }
            out.list(0..topic.map_or(0, |topic| topic.partitions.len()), |out, partition| {
                out.i16(0);
                out.i32(partition as i32);
                out.i32(BROKER_ID); // the leader
                if version >= 7 {
                    out.i32(0); // leader epoch
                }
                out.list([BROKER_ID], Writer::i32); // replicas
                out.list([BROKER_ID], Writer::i32); // in-sync replicas
                if version >= 5 {
                    out.empty_list(); // offline replicas
                }
                out.tags();
            });
            if version >= 8 {
                out.i32(NOT_REQUESTED);
            }
            out.tags();
        });
        if version >= 8 {
            out.i32(NOT_REQUESTED);
        }
        out.tags();
        Ok(())
    }

    fn write_address(&self, out: &mut Writer) {
        out.text(&self.address.ip().to_string());
        out.i32(self.address.port().into());
    }

    pub fn on_find_coordinator(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        input.text()?; // key: this broker coordinates everything
        if request.version >= 1 {
            out.i32(0);
        }
        out.i16(0);
        if request.version >= 1 {
            out.text_or_null(None);
        }
        out.i32(BROKER_ID);
        self.write_address(out);
        Ok(())
    }

    pub fn on_create_topics(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let topics = input.list(|input| {
            let (name, partitions) = (input.text()?, input.i32()?);
            input.i16()?; // replication factor: always one
            let assigned = input.list(|input| Ok((input.i32()?, input.list(Reader::i32)?)))?;
            // Settings have no effect. The policy is kept, because clients treat a compacted topic differently.
            let settings = input.list(|input| Ok((input.text()?, input.text_or_null()?)))?;
            let policy = settings.into_iter().find(|(name, _)| name == CLEANUP_POLICY).and_then(|(_, value)| value);
            let partitions = match partitions {
                _ if !assigned.is_empty() => assigned.len() as i32,
                -1 => self.config.default_partitions,
                wanted => wanted,
            };
            Ok((name, partitions, policy))
        })?;
        input.i32()?; // timeout
        let only_check = request.version >= 1 && input.bool()?;
        if request.version >= 2 {
            out.i32(0);
        }
        let mut coordinator = self.coordinator();
        out.list(&topics, |out, (name, partitions, policy)| {
            let mut result = match only_check {
                true => coordinator.check_new_topic(&self.topics, name, *partitions),
                false => coordinator.create_topic(&self.topics, name, *partitions),
            };
            if let Some(policy) = policy.clone().filter(|_| result.is_ok() && !only_check) {
                result = coordinator.record(JournalEntry::CleanupPolicy { name: name.clone(), policy });
            }
            out.text(name);
            out.i16(code(&result));
            if request.version >= 1 {
                out.text_or_null(None);
            }
        });
        Ok(())
    }

    pub fn on_delete_topics(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let names = input.list(Reader::text)?;
        if request.version >= 1 {
            out.i32(0);
        }
        let mut coordinator = self.coordinator();
        out.list(&names, |out, name| {
            let result = coordinator.delete_topic(&self.topics, name);
            out.text(name);
            out.i16(code(&result));
        });
        Ok(())
    }

    pub fn on_create_partitions(&self, _: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let topics = input.list(|input| {
            let wanted = (input.text()?, input.i32()?);
            input.list(|input| input.list(Reader::i32))?; // replica assignment: there is one broker
            Ok(wanted)
        })?;
        input.i32()?; // timeout
        let only_check = input.bool()?;
        out.i32(0);
        let mut coordinator = self.coordinator();
        out.list(&topics, |out, (name, partitions)| {
            let result = match only_check {
                true => coordinator.check_new_partitions(&self.topics, name, *partitions).map(|_| ()),
                false => coordinator.create_partitions(&self.topics, name, *partitions),
            };
            out.text(name);
            out.i16(code(&result));
            out.text_or_null(None);
        });
        Ok(())
    }

    pub fn on_describe_configs(&self, request: &Request, input: &mut Reader, out: &mut Writer) -> WireResult<()> {
        let version = request.version;
        let requested = input.list(|input| {
            let (kind, name) = (input.i8()?, input.text()?);
            Ok((kind, name, input.list_or_null(Reader::text)?))
        })?;
        out.i32(0);
        out.list(&requested, |out, (kind, name, keys)| {
            let settings = self.settings_of(*kind, name);
            out.i16(code(&settings));
            out.text_or_null(None);
            out.i8(*kind);
            out.text(name);
            let mut settings = settings.unwrap_or_default();
            settings.retain(|(key, _)| keys.as_ref().is_none_or(|keys| keys.iter().any(|requested| requested == key)));
            out.list(&settings, |out, (key, value)| {
                out.text(key);
                out.text(value);
                out.bool(true); // read only
                if version == 0 {
                    out.bool(true); // is default
                } else {
                    out.i8(FROM_DEFAULT);
                }
                out.bool(false); // is sensitive
                if version >= 1 {
                    out.empty_list(); // synonyms
                }
                if version >= 3 {
                    out.i8(UNKNOWN_TYPE);
                    out.text_or_null(None);
                }
            });
        });
        Ok(())
    }

    /// Configuration of a topic or the broker, under Kafka's names.
    fn settings_of(&self, kind: i8, name: &str) -> ApiResult<Vec<(&'static str, String)>> {
        let batch_bytes_max = self.config.batch_bytes_max().to_string();
        let policy = self.coordinator().state().cleanup_policies.get(name).cloned();
        match kind {
            TOPIC if self.topics.get(name).is_none() => Err(ErrorCode::UnknownTopicOrPartition),
            TOPIC => Ok(vec![
                (CLEANUP_POLICY, policy.unwrap_or_else(|| "delete".into())),
                ("compression.type", "producer".into()),
                ("max.message.bytes", batch_bytes_max),
                ("message.timestamp.type", "CreateTime".into()),
                ("min.insync.replicas", "1".into()),
                // A topic has no limit of its own: the broker's limit is for all topics together.
                ("retention.bytes", "-1".into()),
                ("retention.ms", "-1".into()),
            ]),
            BROKER if name == BROKER_ID.to_string() => Ok(vec![
                ("auto.create.topics.enable", "true".into()),
                ("broker.id", BROKER_ID.to_string()),
                ("default.replication.factor", "1".into()),
                ("message.max.bytes", batch_bytes_max),
                ("num.partitions", self.config.default_partitions.to_string()),
                ("transaction.max.timeout.ms", transactions::TIMEOUT_MS_MAX.to_string()),
            ]),
            _ => Err(ErrorCode::InvalidRequest),
        }
    }
}

/// Writes the supported versions of all requests, in the layout of `version`.
pub fn write_api_versions(out: &mut Writer, version: i16, code: i16) {
    out.i16(code);
    out.list(SUPPORTED, |out, (api, versions)| {
        out.i16(*api as i16);
        out.i16(*versions.start());
        out.i16(*versions.end());
    });
    if version >= 1 {
        out.i32(0);
    }
}
