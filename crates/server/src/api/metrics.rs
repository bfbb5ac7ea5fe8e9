//! The metrics of all pipelines that run on this server at one address, in the OpenMetrics text format. Each sample of a pipeline's process gets the labels `pipeline`
//! and `process`.

use crate::attempt::admin_socket;
use crate::node::Server;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use std::collections::BTreeMap;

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

/// Serves the metrics of the server's processes that run pipelines, and the status of each pipeline.
pub async fn metrics(server: &Server) -> Response {
    let mut families = Families::default();
    let state = server.state();
    for (name, pipeline) in state.listed() {
        let status = format!(
            "# HELP highwater_pipeline_status The status that the pipeline has.\n# TYPE highwater_pipeline_status gauge\n\
             highwater_pipeline_status{{status=\"{}\"}} 1\n\
             # HELP highwater_pipeline_attempts Attempts to run the pipeline.\n# TYPE highwater_pipeline_attempts counter\n\
             highwater_pipeline_attempts_total {}\n",
            server.summary(&state, name, pipeline).status.text(),
            pipeline.last().map_or(0, |last| last.number)
        );
        families.add(&status, &format!("pipeline=\"{name}\""));
        // each server has the metrics of its own processes
        let own = pipeline.open().and_then(|open| Some((open, open.index_of(&server.me().node.name)?)));
        let Some((attempt, index)) = own else { continue };
        let first = server.admin_socket(name, attempt.number);
        let sockets = (0..).map(|process| admin_socket::path_of(&first, process)).take_while(|path| path.exists());
        for (process, path) in (index..).zip(sockets) {
            let text = admin_socket::read(&path, "/metrics").await;
            if let Some(text) = text.as_deref().and_then(|text| std::str::from_utf8(text).ok()) {
                families.add(text, &format!("pipeline=\"{name}\",process=\"{process}\""));
            }
        }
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
