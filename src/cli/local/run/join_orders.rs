//! Gives all processes of a run the join orders of process 0.
//!
//! Orders that no checkpoint has yet depend on the sizes of files, which may change between the moments at which the processes plan.
//! The processes therefore compare such a plan only after they have connected.

use crate::cli::local::definition::Definition;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Choices, Connectors, JoinOrder, Plan};
use highwater_runtime::Workers;

/// The fingerprint by which the processes of a run recognize each other.
pub(super) fn handshake_fingerprint(plan: &Plan) -> [u8; 32] {
    if plan.choices.has_new_join_orders { [0; 32] } else { plan.fingerprint() }
}

/// The plan of process 0, if `plan` differs from it at most in its join orders.
pub(super) fn agree(
    plan: Plan,
    workers: &Workers,
    definition: &Definition,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let mesh = match workers {
        Workers::Mesh(mesh) if plan.choices.has_new_join_orders => mesh,
        _ => return Ok(plan),
    };
    let own = plan.fingerprint();
    let message = serde_json::to_vec(&(own, &plan.choices.join_orders)).expect("join orders are JSON");
    let (fingerprint, join_orders): ([u8; 32], Vec<JoinOrder>) = serde_json::from_slice(&mesh.broadcast(message)?)
        .map_err(|error| Error::internal(format!("the join orders of process 0 cannot be read: {error}")))?;
    if fingerprint == own {
        return Ok(plan);
    }
    let replanned = definition.plan_with(&Choices { join_orders, ..plan.choices }, connectors);
    let agreed = replanned.map(|replanned| Plan { settings: plan.settings, ..replanned }).and_then(|plan| {
        if plan.fingerprint() == fingerprint {
            return Ok(plan);
        }
        Err(Error::new(ErrorKind::Fenced, "process 0 runs another plan")
            .help("start all processes from the same file with the same version of highwater"))
    });
    agreed.inspect_err(|error| mesh.peers().send_failure(error))
}
