//! The metrics of all pipelines that run on this server at one address, in the OpenMetrics text format. Each sample of a pipeline's process gets the labels `pipeline`
//! and `process`.

use crate::admin_socket;
use crate::cluster::record::Name;
use crate::cluster::state::{Pipeline, State};
use crate::model::cause::{Cause, Detail, Health};
use crate::model::live::Live;
use crate::node::Server;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_util::future::{join, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// Time limit for the verdict on a pipeline, which may have processes on other nodes.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(5);

/// Samples by metric family. OpenMetrics requires the samples of a family to be adjacent, whichever process they come from.
#[derive(Default)]
struct Families(BTreeMap<String, Family>);

#[derive(Default)]
struct Family {
    /// The family's lines `# HELP`, `# TYPE` and `# UNIT`.
    description: String,
    samples: String,
}

impl Families {
    /// Adds the exposition `text` of a process, with `labels` in each sample.
    fn add(&mut self, text: &str, labels: &str) {
        let mut family = String::new();
        let mut known = false;
        for line in text.lines().filter(|line| !line.is_empty() && *line != "# EOF") {
            if let Some(described) = line.strip_prefix("# ") {
                let name = described.split(' ').nth(1).unwrap_or_default();
                if name != family {
                    name.clone_into(&mut family);
                    known = self.0.contains_key(name);
                }
                let entry = self.0.entry(family.clone()).or_default();
                if !known {
                    entry.description.push_str(line);
                    entry.description.push('\n');
                }
            } else if let Some(entry) = self.0.get_mut(&family) {
                entry.samples.push_str(&with_labels(line, labels));
                entry.samples.push('\n');
            }
        }
    }

    fn text(&self) -> String {
        let mut text: String =
            self.0.values().flat_map(|family| [family.description.as_str(), family.samples.as_str()]).collect();
        text.push_str("# EOF\n");
        text
    }
}

/// Adds `labels` to a sample. The label `pipeline` that a process gives itself is replaced: the server may call the pipeline by another name.
fn with_labels(sample: &str, labels: &str) -> String {
    let name_end = sample.find(['{', ' ']).unwrap_or(sample.len());
    let (name, rest) = sample.split_at(name_end);
    let Some(own) = rest.strip_prefix('{') else { return format!("{name}{{{labels}}}{rest}") };
    let own = match own.strip_prefix("pipeline=\"") {
        // names of pipelines have no quotes
        Some(named) => named.split_once('"').map_or(own, |(_, behind)| behind.trim_start_matches(',')),
        None => own,
    };
    let comma = if own.starts_with('}') { "" } else { "," };
    format!("{name}{{{labels}{comma}{own}")
}

/// The exposition of a gauge with `samples`: their labels in braces, if any, and their values.
fn gauge(name: &str, help: &str, samples: impl IntoIterator<Item = String>) -> String {
    let samples: String = samples.into_iter().map(|sample| format!("{name}{sample}\n")).collect();
    format!("# HELP {name} {help}\n# TYPE {name} gauge\n{samples}")
}

/// The exposition of the verdict on a pipeline, and of its causes.
fn verdict(live: &Live) -> String {
    let mut causes: BTreeMap<String, Health> = BTreeMap::new();
    for cause in &live.why {
        // alert rules page on these gauges, which a trickle of dropped rows does not justify;
        // skipped rows and a table that is set aside have their own rules
        let health = if matches!(cause.detail, Some(Detail::SomeRows | Detail::SetAside | Detail::SkippedRows)) {
            Health::Healthy
        } else {
            cause.health
        };
        let known = causes.entry(cause.cause.name()).or_insert(health);
        *known = health.max(*known);
    }
    let worst = causes.values().copied().max().unwrap_or(Health::Healthy);
    let causes = causes.iter().map(|(cause, health)| format!("{{cause=\"{cause}\",health=\"{}\"}} 1", health.text()));
    let detail =
        |cause: &Cause| Some(format!("{{cause=\"{}\",detail=\"{}\"}} 1", cause.cause.name(), cause.detail?.name()));
    let details: BTreeSet<String> = live.why.iter().filter_map(detail).collect();
    let health = format!("{{health=\"{}\"}} 1", worst.text());
    gauge("highwater_pipeline_health", "The verdict on the pipeline.", [health])
        + &gauge("highwater_pipeline_cause", "A cause for which the pipeline waits.", causes)
        + &gauge("highwater_pipeline_cause_detail", "The more specific kind of a cause.", details)
}

/// The expositions about pipeline `name` that this server has, each with its labels.
async fn of_pipeline(server: &Server, state: &State, name: &Name, pipeline: &Pipeline) -> Vec<(String, String)> {
    let labels = format!("pipeline=\"{name}\"");
    let summary = server.summary(state, name, pipeline);
    let status = format!("{{status=\"{}\"}} 1", summary.status.text());
    let mut text = gauge("highwater_pipeline_status", "The status that the pipeline has.", [status]);
    text.push_str(&format!(
        "# HELP highwater_pipeline_attempts Attempts to run the pipeline.\n# TYPE highwater_pipeline_attempts counter\n\
         highwater_pipeline_attempts_total {}\n",
        pipeline.last().map_or(0, |last| last.number)
    ));
    let slots = format!(" {}", server.wanted_slots(name, pipeline));
    text += &gauge("highwater_pipeline_wanted_slots", "The slots that the pipeline has or waits for.", [slots]);
    if let Some(follower) = &summary.follower {
        let role = if follower.standby { "standby" } else { "successor" };
        let phase = follower.phase.map_or("absent", |phase| phase.text()).replace(' ', "_");
        let sample = format!("{{role=\"{role}\",phase=\"{phase}\"}} 1");
        text += &gauge("highwater_pipeline_follower", "The phase of the pipeline's successor or standby.", [sample]);
    }
    if let Some(log) = server.own_retained_log(state, name) {
        let help = "Bytes of a database's log that a replication slot holds while the pipeline does not run.";
        text += &gauge("highwater_pipeline_retained_log_bytes", help, [format!(" {}", log.bytes)]);
    }
    // each server has the metrics of its own processes, and the one with process 0 the verdict
    let own = pipeline.open().and_then(|open| Some((open, open.index_of(&server.me().node.name)?)));
    let judge = async {
        let is_judge = pipeline.open().is_none() || own.is_some_and(|(_, index)| index == 0);
        if is_judge { timeout(VERDICT_TIMEOUT, server.live(name)).await.ok()?.ok() } else { None }
    };
    let first = own.map(|(attempt, index)| (server.admin_socket(name, attempt.number), attempt.first_process(index)));
    let sockets = first.iter().flat_map(|(first, index)| {
        (*index..).zip((0..).map(|process| admin_socket::path_of(first, process)).take_while(|path| path.exists()))
    });
    let reads: Vec<_> =
        sockets.map(|(process, path)| of_process(path, format!("{labels},process=\"{process}\""))).collect();
    let (live, processes) = join(judge, join_all(reads)).await;
    text.extend(live.as_ref().map(verdict));
    [(text, labels)].into_iter().chain(processes.into_iter().flatten()).collect()
}

async fn of_process(socket: PathBuf, labels: String) -> Option<(String, String)> {
    let text = admin_socket::read(&socket, "/metrics").await?;
    Some((String::from_utf8(text.into()).ok()?, labels))
}

/// Serves the metrics of the server's processes that run pipelines, and the status of each pipeline. All are asked at once, so that those
/// that hang do not add up to a scrape's time limit.
pub async fn metrics(server: &Server) -> Response {
    let mut families = Families::default();
    let state = server.state();
    let pipelines: Vec<_> =
        state.listed().map(|(name, pipeline)| of_pipeline(server, &state, name, pipeline)).collect();
    for (text, labels) in join_all(pipelines).await.iter().flatten() {
        families.add(text, labels);
    }
    if let Some(expiry) = server.network.tls.as_ref().and_then(|tls| tls.configs().expiry) {
        let help = "The time at which the node's certificate expires.";
        let text = gauge("highwater_certificate_expiry_timestamp_seconds", help, [format!(" {}", expiry.as_secs())]);
        families.add(&text, &format!("node=\"{}\"", server.me().node.name));
    }
    ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], families.text()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_by_family() {
        let mut families = Families::default();
        let one = "# HELP rows Rows.\n# TYPE rows counter\nrows_total{step=\"a b\"} 1\n# TYPE up gauge\nup 1\n# EOF\n";
        families.add(one, "pipeline=\"x\"");
        families.add("# HELP rows Rows.\n# TYPE rows counter\nrows_total{pipeline=\"y\"} 2\n# EOF\n", "pipeline=\"z\"");
        assert_eq!(
            families.text(),
            "# HELP rows Rows.\n# TYPE rows counter\nrows_total{pipeline=\"x\",step=\"a b\"} 1\n\
             rows_total{pipeline=\"z\"} 2\n# TYPE up gauge\nup{pipeline=\"x\"} 1\n# EOF\n"
        );
    }

    #[test]
    fn labels_are_added_to_every_sample() {
        for (sample, expected) in [
            ("a 1", "a{p=\"1\"} 1"),
            ("a{} 1", "a{p=\"1\"} 1"),
            ("a{pipeline=\"q\",version=\"2\"} 1", "a{p=\"1\",version=\"2\"} 1"),
            ("a{step=\"x } y\"} 1", "a{p=\"1\",step=\"x } y\"} 1"),
        ] {
            assert_eq!(with_labels(sample, "p=\"1\""), expected);
        }
    }
}
