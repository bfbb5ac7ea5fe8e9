//! Public functions that ask about the rules of earlier releases.

use crate::text::dialect::DIALECT;
use crate::text::{Kind, nesting, statements};
use crate::{Text, plan_with, settings_of};
use highwater_core::error::Result;
use highwater_plan::{Choices, Connectors, Plan, Rules};
use sqlparser::tokenizer::{Token, Tokenizer};

/// True if `text` has a number such as `0.9`: a DECIMAL, which was a DOUBLE in the first release.
pub fn has_decimals(text: Text) -> bool {
    let tokens = Tokenizer::new(&DIALECT, text.sql).tokenize().unwrap_or_default();
    let decimal = |number: &str| number.contains('.') && !number.contains(['e', 'E']);
    tokens.iter().any(|token| matches!(token, Token::Number(number, _) if decimal(number)))
}

/// True if `text` chooses its `plan_revision` itself.
pub fn sets_revision(text: Text) -> bool {
    let sets_revision =
        |kind: &Kind| matches!(kind, Kind::Set { key, .. } if key.eq_ignore_ascii_case("plan_revision"));
    nesting::with_stack(|| statements::parse(text).iter().any(|statement| sets_revision(&statement.kind)))
}

/// The pipeline that `text` describes if numbers such as `0.9` are DOUBLE, as they were in the first release. Its state has their type.
///
/// # Errors
/// As [`plan_with`].
pub fn plan_with_doubles(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Plan> {
    let rules =
        Rules { revision: settings_of(text, overrides, connectors)?.revision(), doubles: true, before_0_4: false };
    plan_with(text, overrides, &Choices { rules, ..Choices::default() }, connectors)
}
