//! What the rows that were read assume of the table's definition. It is kept with the cursor, and compared with the catalog when the log
//! shows that the table was altered.

use super::catalog::Relation;
use crate::cdc::{Layout, START_OVER, check_digits};
use highwater_core::error::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tracing::warn;

#[derive(Serialize, Deserialize)]
pub(super) struct Facts {
    /// For each column of numbers or times that is read, the digits of its fractions.
    digits: BTreeMap<String, i32>,
    /// False if the table's keys contradicted the declared one when these facts were adopted.
    is_key_checked: bool,
    /// The offset before which columns may be dropped in the log, because a gap was accepted.
    pub accepted_until: u64,
    /// The last file of the log that was opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<FileIdentity>,
    /// A digest of the foreign keys whose actions were followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cascades: Option<String>,
}

/// Tells a file of the log from a later one of its name, as a server writes after a reset or a restore of its disk.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileIdentity {
    pub number: u32,
    /// The time of its first event, in seconds.
    pub created: u32,
}

impl Facts {
    /// The facts as they are now. A wrong key only gets a warning: a first start has refused it before, and an older pipeline must go on.
    pub(super) fn adopt(relation: &Relation, layout: &Layout, accepted_until: u64) -> Result<Self> {
        let is_key_checked = match relation.check_key(layout) {
            Err(error) if error.kind() == ErrorKind::Invalid => {
                warn!(table = relation.names.table, "{error}: {}", error.advice().unwrap_or_default());
                false
            }
            checked => checked.map(|()| true)?,
        };
        Ok(Facts { digits: digits_of(relation), is_key_checked, accepted_until, file: None, cascades: None })
    }

    /// Notes that reading has come to `file`. Fails if another file of that number was read before.
    pub(super) fn enter(&mut self, file: FileIdentity) -> Result<()> {
        match self.file {
            Some(known) if known.number == file.number && known != file => {
                let what = format!("file {} of the binary log was replaced, as by a reset or a restore", file.number);
                Err(Error::gap(what).help(format!("{START_OVER}, or skip the lost changes with --accept-gap")))
            }
            Some(known) if known.number >= file.number => Ok(()),
            _ => {
                self.file = Some(file);
                Ok(())
            }
        }
    }

    /// Takes the facts of `relation` over, unless rows have changed or may be merged since these.
    pub(super) fn check(&mut self, relation: &Relation, layout: &Layout) -> Result<()> {
        let digits = digits_of(relation);
        for (column, now) in digits.iter().filter(|_| layout.retracts) {
            check_digits(column, self.digits.get(column).copied(), Some(*now))?;
        }
        digits
            .iter()
            .try_for_each(|(column, now)| layout.check_scale(column, self.digits.get(column).copied(), Some(*now)))?;
        if self.is_key_checked {
            relation.check_key(layout)?;
        }
        self.digits = digits;
        Ok(())
    }
}

fn digits_of(relation: &Relation) -> BTreeMap<String, i32> {
    relation.columns.iter().filter_map(|(name, kind, _)| Some((name.clone(), digits(kind)?))).collect()
}

/// The digits of fractions that a type such as `decimal(10,2) unsigned` keeps.
fn digits(kind: &str) -> Option<i32> {
    let parts: Vec<&str> = kind.split(['(', ',', ')', ' ']).collect();
    let number = |at: usize| parts.get(at)?.parse().ok();
    match parts[0] {
        "date" => Some(-1),
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" => Some(0),
        "decimal" => number(2),
        "float" => number(2).or(Some(6)),
        "double" => number(2).or(Some(15)),
        "time" | "datetime" | "timestamp" => number(1).or(Some(0)),
        _ => None,
    }
}
