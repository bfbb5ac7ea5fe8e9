//! Gives all processes of a run the join orders and inferred columns of process 0.
//!
//! Choices that no checkpoint has yet depend on the sizes of files and on samples, which may change between the moments at which the processes plan.
//! So may the catalog of a mirror. The processes therefore compare such a plan only after they have connected.

use crate::cli::local::definition::Definition;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Choices, Connectors, Plan};
use highwater_runtime::Workers;

/// The fingerprint by which the processes of a run recognize each other.
pub(super) fn handshake_fingerprint(plan: &Plan) -> [u8; 32] {
    if may_differ(plan) { [0; 32] } else { plan.fingerprint() }
}

fn may_differ(plan: &Plan) -> bool {
    plan.choices.depend_on_data() || !plan.mirrors.is_empty()
}

/// The plan of process 0, if `plan` differs from it at most in those choices.
pub(super) fn agree(
    plan: Plan,
    workers: &Workers,
    definition: &Definition,
    connectors: &dyn Connectors,
) -> Result<Plan> {
    let mesh = match workers {
        Workers::Mesh(mesh) if may_differ(&plan) => mesh,
        _ => return Ok(plan),
    };
    let own = plan.fingerprint();
    let message = serde_json::to_vec(&(own, &plan.choices, &plan.choices.known_tables)).expect("choices are JSON");
    let (fingerprint, Choices { join_orders, columns, .. }, known_tables): ([u8; 32], Choices, _) =
        serde_json::from_slice(&mesh.broadcast(message)?)
            .map_err(|error| Error::internal(format!("the choices of process 0 cannot be read: {error}")))?;
    if fingerprint == own && columns == plan.choices.columns && known_tables == plan.choices.known_tables {
        return Ok(plan);
    }
    // The definition itself does not name a default store.
    let definition = definition.with_store(plan.settings.checkpoint_store.as_deref().unwrap_or_default());
    let replanned = definition.plan_with(&Choices { join_orders, columns, known_tables, ..plan.choices }, connectors);
    let agreed = replanned
        .map(|replanned| Plan {
            settings: plan.settings,
            original: plan.original,
            earlier_fingerprint: plan.earlier_fingerprint,
            ..replanned
        })
        .and_then(|plan| {
            if plan.fingerprint() == fingerprint {
                return Ok(plan);
            }
            if !plan.mirrors.is_empty() {
                return Err(Error::unavailable(
                    "process 0 has a different plan, probably because a mirrored table was altered while the processes started",
                )
                .help("start the pipeline again"));
            }
            Err(Error::new(ErrorKind::Fenced, "process 0 has a different plan")
                .help("start all processes from the same file with the same version of highwater"))
        });
    agreed.inspect_err(|error| mesh.peers().send_failure(error))
}
