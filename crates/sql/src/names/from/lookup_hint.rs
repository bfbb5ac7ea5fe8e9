//! Flink's hint `LOOKUP('table' = 'customers', 'retry-predicate' = 'lookup_miss', …)`. Only its retries change results; its other
//! options are ignored.

use super::temporal::set_retry;
use crate::text::option_hints::written_name;
use crate::text::walk::walk_mut;
use crate::text::{configuration, settings};
use highwater_plan::LookupRetry;
use sqlparser::ast::{Select, TableFactor, VisitorMut};
use std::ops::ControlFlow;

const HELP: &str = "Write LOOKUP('table' = 'name', 'retry-predicate' = 'lookup_miss', 'retry-strategy' = 'fixed_delay', 'fixed-delay' = '10s', 'max-attempts' = '3')";

/// Sets the retry strategy in `options` on the lookup joins of the hinted table, or returns why it cannot. Must run after `mark_temporal_joins`.
pub(crate) fn apply(options: &[(String, String)], select: &mut Select) -> Result<(), String> {
    let option = |name: &str| options.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
    let fixed = [("retry-predicate", "lookup_miss"), ("retry-strategy", "fixed_delay")];
    if ["retry-predicate", "retry-strategy", "fixed-delay", "max-attempts"].iter().all(|name| option(name).is_none()) {
        return Ok(());
    }
    let invalid = |name: &str| format!("it has no valid '{name}'. {HELP}");
    for (name, only) in fixed {
        option(name).filter(|value| value.eq_ignore_ascii_case(only)).ok_or_else(|| invalid(name))?;
    }
    let delay = option("fixed-delay").and_then(|text| settings::state_ttl(&configuration::duration(text)).ok());
    let retry = LookupRetry {
        attempts: option("max-attempts").and_then(|text| text.parse().ok()).ok_or_else(|| invalid("max-attempts"))?,
        delay: delay.ok_or_else(|| invalid("fixed-delay"))?.unwrap_or_default(),
    };
    let table = option("table").ok_or_else(|| invalid("table"))?;
    for ignores_aliases in [false, true] {
        let mut joins =
            Joins { table: table.rsplit('.').next().unwrap_or(table), ignores_aliases, retry, is_found: false };
        let _ = walk_mut(select, &mut joins);
        if joins.is_found {
            return Ok(());
        }
    }
    Err(format!(
        "its SELECT does not look up '{table}'. Put it into the SELECT that has the JOIN … FOR SYSTEM_TIME AS OF PROCTIME(), and set \
         'table' to the name or alias there"
    ))
}

struct Joins<'a> {
    table: &'a str,
    ignores_aliases: bool,
    retry: LookupRetry,
    is_found: bool,
}

impl VisitorMut for Joins<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for join in select.from.iter_mut().flat_map(|table| &mut table.joins) {
            let TableFactor::Table { name, alias, .. } = &join.relation else { continue };
            let called = match alias.as_ref().filter(|_| !self.ignores_aliases) {
                Some(alias) => Some(alias.name.value.as_str()),
                None => name.0.last().and_then(|part| part.as_ident()).map(|name| written_name(&name.value)),
            };
            if called.is_some_and(|called| called.eq_ignore_ascii_case(self.table)) {
                self.is_found |= set_retry(join, self.retry);
            }
        }
        ControlFlow::Continue(())
    }
}
