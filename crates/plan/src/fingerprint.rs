//! The fingerprint of a plan: equal in every process that planned the same text.

use crate::canonical::node;
use crate::expr::OverCall;
use crate::{Plan, legacy};

impl Plan {
    /// Hash of all that decides what the pipeline does and what its state looks like, as 32 bytes.
    ///
    /// Options of connectors are left out: they may hold secrets, and processes may reach a service by different addresses.
    pub fn fingerprint(&self) -> [u8; 32] {
        // Logs and recorded epochs have the released fingerprint, so it changes only for a plan whose text is ambiguous.
        let released = legacy::fingerprint(self);
        let mut ambiguous = Vec::new();
        for (id, step) in self.steps.iter().enumerate() {
            let mut action = step.action.clone();
            let of_windows = step.action.window_functions().iter().flat_map(OverCall::expressions);
            for (n, expr) in action.expressions_mut().into_iter().map(|expr| &*expr).chain(of_windows).enumerate() {
                ambiguous.extend(expr.with_parentheses().map(|expr| format!("{id} {n} {expr}")));
            }
        }
        if ambiguous.is_empty() {
            return released;
        }
        *blake3::keyed_hash(&released, node("parentheses", ambiguous).as_bytes()).as_bytes()
    }
}
