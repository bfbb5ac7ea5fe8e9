//! The materialized views that the pipelines of a project read from each other, for planning without a server.

use super::manifest::Project;
use super::variables::{expand, with_defaults};
use highwater_checkpoint::shared_views::Upstreams;
use highwater_connector::{Sink, SinkInput, Source, Table};
use highwater_core::error::{Error, Result};
use highwater_core::text::read;
use highwater_plan::shared_views::UpstreamViews;
use highwater_plan::{Connectors, Offline};
use highwater_sql::{self as sql, Text, graph};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

/// Connectors that also offer the views of the pipelines that a definition names.
pub struct Siblings<'a> {
    connectors: &'a dyn Connectors,
    upstreams: Upstreams,
    /// The pipelines that have been planned, or are being planned.
    visited: BTreeSet<String>,
}

/// The reason why a definition cannot be planned.
pub struct Failure {
    /// The file of the upstream pipeline that has the error, if one has.
    pub upstream: Option<String>,
    pub error: Box<Error>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure { upstream: None, error: Box::new(error) }
    }
}

impl<'a> Siblings<'a> {
    /// Plans the pipelines whose views the definition in `file` reads, if that is in a project.
    ///
    /// # Errors
    /// Those of such a pipeline. The errors of `file` itself are left to its own planning.
    pub fn of(file: &Path, connectors: &'a dyn Connectors) -> Result<Self, Failure> {
        let mut siblings = Siblings { connectors, upstreams: Upstreams::default(), visited: BTreeSet::new() };
        let named = qualifiers_in(file);
        if !named.is_empty()
            && let Some(project) = Project::around(file.parent().unwrap_or(Path::new("")))?
        {
            let is_own = |other: &str| project.root.join(other).canonicalize().ok() == file.canonicalize().ok();
            let own = project.pipelines.iter().filter(|(_, pipeline)| is_own(&pipeline.file));
            siblings.visited.extend(own.map(|(name, _)| name.clone()));
            named.iter().try_for_each(|name| siblings.add(&project, name))?;
        }
        Ok(siblings)
    }

    fn add(&mut self, project: &Project, name: &str) -> Result<(), Failure> {
        let Some(pipeline) = project.pipelines.get(name) else { return Ok(()) };
        let file = project.root.join(&pipeline.file);
        let shown = file.display().to_string();
        if !self.visited.insert(name.to_owned()) || graph::is_graph(&shown) {
            return Ok(());
        }
        qualifiers_in(&file).iter().try_for_each(|upstream| self.add(project, upstream))?;
        self.add_views(name, &file).map_err(|error| Failure { upstream: Some(shown), error: Box::new(error) })
    }

    /// Plans pipeline `name`, which is defined in `file`, and offers its views.
    fn add_views(&mut self, name: &str, file: &Path) -> Result<()> {
        let shown = file.display().to_string();
        let definition = with_defaults(Text { name: &shown, sql: &read(file)? })?;
        let plan = sql::script(Text { name: &shown, sql: &definition }, &[], &Offline::new(&*self))?.plan;
        let views = plan.iter().flat_map(|plan| plan.view_shapes());
        self.upstreams.shapes.extend(views.map(|(view, shape)| (format!("{name}.{view}"), shape)));
        Ok(())
    }
}

impl Connectors for Siblings<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.connectors)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        if self.upstreams.shapes.contains_key(&table.name) {
            return self.upstreams.source(table, columns);
        }
        self.connectors.source(table, columns)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.connectors.sink(table, input)
    }

    fn upstream_views(&self) -> Option<&dyn UpstreamViews> {
        if self.upstreams.shapes.is_empty() { self.connectors.upstream_views() } else { Some(&self.upstreams) }
    }
}

impl Project {
    /// The names of the pipelines, each after those whose views it reads.
    pub fn upstreams_first(&self) -> Vec<&str> {
        let mut ordered = Vec::new();
        let mut visited = BTreeSet::new();
        self.pipelines.keys().for_each(|name| self.push_in_order(name, &mut visited, &mut ordered));
        ordered
    }

    fn push_in_order<'a>(&'a self, name: &str, visited: &mut BTreeSet<&'a str>, ordered: &mut Vec<&'a str>) {
        let Some((name, pipeline)) = self.pipelines.get_key_value(name) else { return };
        if visited.insert(name) {
            for upstream in qualifiers_in(&self.root.join(&pipeline.file)) {
                self.push_in_order(&upstream, visited, ordered);
            }
            ordered.push(name);
        }
    }
}

/// The names that may be pipelines whose views the definition in `file` reads. Empty if it cannot be read.
fn qualifiers_in(file: &Path) -> BTreeSet<String> {
    let name = file.display().to_string();
    // Standard input and pipes can be read only once.
    let text = if file.is_file() && !graph::is_graph(&name) { read(file).ok() } else { None };
    let whole = text.and_then(|text| expand(Text { name: &name, sql: &text }, None).ok());
    whole.map(|(whole, _)| sql::table_qualifiers(&whole)).unwrap_or_default()
}
