//! The texts by which 0.3.0 remembers the expressions that have left out rows, or made their values NULL.

use super::identity::unguarded::any_unguarded;
use crate::state::Formula;
use crate::{LeavingOut, Plan};
use std::collections::BTreeSet;

/// The digest under which the rows are counted that the expressions with these `texts` have left out.
pub(crate) fn digest_of_texts(texts: &BTreeSet<String>) -> String {
    blake3::hash(Vec::from_iter(texts.iter().cloned()).join("\n").as_bytes()).to_hex()[..16].to_owned()
}

/// The formulas of the `guarded` expressions, as far as `plan` still has them with or without their guards.
pub fn guarded_formulas(plan: &Plan, guarded: &BTreeSet<String>) -> BTreeSet<Formula> {
    let removed: Vec<String> = guarded.difference(&plan.guards_over_changes()).cloned().collect();
    let mut formulas = BTreeSet::new();
    for mut expression in plan.expressions_over_changes() {
        let lost = removed.iter().find(|text| any_unguarded(text, "", |unguarded| unguarded == expression.text));
        if lost.is_some() || guarded.contains(&expression.text) {
            expression.formula.guards.extend(lost.cloned());
            formulas.insert(expression.formula);
        }
    }
    formulas
}

impl LeavingOut {
    /// True if it would leave out rows that have passed the `guarded` expression with NULL, since it has that without a guard.
    pub fn lacks_guard_of(&self, guarded: &str) -> bool {
        any_unguarded(guarded, "", |unguarded| self.expressions.iter().any(|own| own.text == unguarded))
    }
}

impl Plan {
    /// The texts of the expressions over rows that may be retracted later which have TRY_CAST or NULLIF.
    pub fn guards_over_changes(&self) -> BTreeSet<String> {
        let texts = self.expressions_over_changes().map(|expression| expression.text);
        texts.filter(|text| any_unguarded(text, "", |_| true)).collect()
    }
}
