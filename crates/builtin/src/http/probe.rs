//! Tries to reach the service of a sink or a lookup table.

use super::{Part, resolved};
use highwater_connector::certificates::Authorities;
use highwater_connector::probe::Probe;
use highwater_connector::retry::{Failure, RetryPolicy};
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use reqwest::redirect;
use std::time::Duration;
use url::Url;

const TIMEOUT: Duration = Duration::from_secs(10);
const ONCE: RetryPolicy = RetryPolicy { retries: 0, retry_after_max: Duration::ZERO };

/// Any response shows that the host answers, and that its certificate is trusted. Only a real request would show more, and a service may
/// act on it, or charge for it.
pub(super) fn probe(url: &str, parts: &[Part], authorities: &Authorities, probe: &mut Probe) {
    probe.address = Some(url.to_owned());
    let reached = root_of(parts).and_then(|root| ONCE.run(probe.context.clock.as_ref(), || ask(&root, authorities)));
    if probe.require("reach its host", reached).is_some() {
        probe.unknown("have its requests accepted", "it cannot be known without sending one");
    }
}

/// The path and the query may be secret, as those of webhooks are.
fn root_of(parts: &[Part]) -> Result<Url> {
    let start = resolved(parts)?.into_iter().next();
    let root =
        if let Some(Part::Text(text)) = start { Url::parse(&text).and_then(|url| url.join("/")).ok() } else { None };
    root.ok_or_else(|| Error::invalid("option 'url' is not a URL"))
}

fn ask(root: &Url, authorities: &Authorities) -> Result<(), Failure> {
    let client = authorities.client()?.redirect(redirect::Policy::none()).timeout(TIMEOUT).build()?;
    let response = local_runtime()?.block_on(async { client.head(root.clone()).send().await });
    response.map(drop).map_err(|error| authorities.failure(error))
}
