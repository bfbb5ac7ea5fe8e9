//! The definition that a command is given: reads its file, plans it, and finds its checkpoints.

use super::default_store;
use crate::project::variables::with_defaults;
use crate::replanning::Planner;
pub use crate::replanning::all;
use crate::resume::{Purpose, plan_for};
use clap::Args;
use highwater_builtin::extensions::Extensions;
use highwater_checkpoint::log::{Log, Origin};
use highwater_checkpoint::store::Store;
use highwater_checkpoint::unnamed;
use highwater_checkpoint::worked::VersionDigest;
use highwater_core::error::{Error, Result};
use highwater_core::text;
use highwater_functions::python::preload;
use highwater_plan::{Choices, Connectors, Offline, Plan, Settings};
use highwater_runtime::StartFrom;
use highwater_sql::{self as sql, graph};
use std::io::Read;
use std::path::{Path, PathBuf};

/// Definition of a pipeline: its file, and the settings that the command line changes.
#[derive(Debug, Clone, Args)]
pub struct Definition {
    /// The pipeline: a SQL file, or an operator graph if it ends in .yaml; `-` reads SQL from standard input
    pub file: PathBuf,
    /// Override a setting of the file, like `SET 'KEY' = 'VALUE'`
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = key_value)]
    pub set: Vec<(String, String)>,
}

/// A planned definition.
pub struct Planned {
    /// Plan of the pipeline.
    pub plan: Plan,
    /// Location of the definition.
    pub origin: Origin,
}

/// Parses the value of `--set`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

impl Definition {
    /// Adds the functions that the definition declares to `extensions`.
    pub fn with_functions(&self, extensions: &Extensions) -> Result<Extensions> {
        let name = self.file.display().to_string();
        let loaded = sql::compile_functions(sql::Text { name: &name, sql: &read_definition(&self.file)? }, extensions)?;
        let known = loaded.scalars.into_iter().fold(extensions.clone(), Extensions::function);
        Ok(loaded.aggregates.into_iter().fold(known, Extensions::aggregate))
    }

    /// Refuses an interpreter that lacks what the setting `python.requirements` of `plan` asks for.
    pub fn check_requirements(&self, plan: &Plan) -> Result<()> {
        let Some(file) = &plan.settings.python_requirements else { return Ok(()) };
        preload::check_requirements(file, self.file.parent().unwrap_or(Path::new("")))
    }

    /// Reads and plans the definition.
    pub fn plan(&self, connectors: &dyn Connectors) -> Result<Plan> {
        self.planned_as_run(Purpose::Check, &StartFrom::Latest, connectors).map(|planned| planned.plan)
    }

    /// As [`Definition::planned_to`], with the [default store](default_store) if the pipeline needs a store and names none.
    pub fn planned_as_run(&self, purpose: Purpose, from: &StartFrom, connectors: &dyn Connectors) -> Result<Planned> {
        let planned_as_written = || self.planned_to(purpose, from, connectors);
        let is_suited = |planned: &Planned| default_store::suits(&planned.plan);
        // Planning may need the checkpoint, as for the columns of a topic that has expired.
        if let Some(resumed) = self.with_existing_default_store(connectors)? {
            let planned = resumed.planned_to(purpose, from, connectors)?;
            return if is_suited(&planned) { Ok(planned) } else { planned_as_written() };
        }

        let Some(location) = default_store::location_for(&self.file) else { return planned_as_written() };
        let planned_with_store = || self.with_store(&location).planned_to(purpose, from, connectors);
        match planned_as_written() {
            Ok(planned) if planned.plan.settings.checkpoint_store.is_none() && is_suited(&planned) => {
                planned_with_store()
            }
            Err(error) if default_store::is_missed_by(&error) => {
                planned_with_store().ok().filter(is_suited).ok_or(error)
            }
            planned => planned,
        }
    }

    /// The definition with the default store, if an earlier run has created that and the definition names no other.
    pub fn with_existing_default_store(&self, connectors: &dyn Connectors) -> Result<Option<Definition>> {
        let location = default_store::location_for(&self.file).filter(|location| Path::new(location).is_dir());
        let Some(location) = location else { return Ok(None) };
        Ok(self.settings(connectors)?.checkpoint_store.is_none().then(|| self.with_store(&location)))
    }

    /// The definition with the checkpoint store at `location`.
    pub fn with_store(&self, location: &str) -> Definition {
        let mut definition = self.clone();
        definition.set.push(("checkpoint_store".to_owned(), location.to_owned()));
        definition
    }

    /// The digest of the definition as it is now. None if it is not a readable file, as with a pipe.
    pub fn digest(&self) -> Option<VersionDigest> {
        self.parts().map(|parts| VersionDigest::of(parts.iter().map(Vec::as_slice)))
    }

    /// The inputs of the digest: the text, the `--set` overrides and the referenced files.
    pub fn parts(&self) -> Option<Vec<Vec<u8>>> {
        if self.file == Path::new("-") || !self.file.is_file() {
            return None;
        }
        let name = self.file.display().to_string();
        let content = read_definition(&self.file).ok()?;
        let text = sql::Text { name: &name, sql: &content };
        let files = if graph::is_graph(&name) { graph::files_of(text) } else { sql::files_of(text) };
        let settings = self.set.iter().flat_map(|(key, value)| [key.as_bytes(), value.as_bytes()]);
        let parts = [content.as_bytes()].into_iter().chain(settings).chain(files.found.0.values().map(Vec::as_slice));
        Some(parts.map(<[u8]>::to_vec).collect())
    }

    /// Reads the settings of the definition, without planning it.
    pub fn settings(&self, connectors: &dyn Connectors) -> Result<Settings> {
        let name = self.file.display().to_string();
        let settings_of = if graph::is_graph(&name) { graph::settings_of } else { sql::settings_of };
        settings_of(sql::Text { name: &name, sql: &read_definition(&self.file)? }, &self.set, connectors)
    }

    /// Reads and plans the definition under the name that its checkpoints have.
    pub fn planned(&self, connectors: &dyn Connectors) -> Result<Planned> {
        self.planned_under_stored_name(Purpose::Restore, connectors)
    }

    /// As [`Definition::planned`], for a command that must work whatever has become of a mirror's tables.
    pub fn planned_to_manage(&self, connectors: &dyn Connectors) -> Result<Planned> {
        self.planned_under_stored_name(Purpose::Manage, connectors)
    }

    fn planned_under_stored_name(&self, purpose: Purpose, connectors: &dyn Connectors) -> Result<Planned> {
        if let Some(resumed) = self.with_existing_default_store(connectors)? {
            return resumed.planned_to(purpose, &StartFrom::Latest, connectors);
        }
        let planned = self.planned_to(purpose, &StartFrom::Latest, connectors)?;
        Ok(self.replanned_as_on_server(&planned, purpose, &StartFrom::Latest, connectors)?.unwrap_or(planned))
    }

    /// `planned` under the name that a server has given it, if it has none of its own and that server has begun its checkpoints.
    pub fn replanned_as_on_server(
        &self,
        planned: &Planned,
        purpose: Purpose,
        from: &StartFrom,
        connectors: &dyn Connectors,
    ) -> Result<Option<Planned>> {
        let location = planned.plan.settings.checkpoint_store.as_deref().filter(|_| !planned.origin.named);
        let Some(location) = location else { return Ok(None) };
        let Some(name) = unnamed::name_from_server(location, &planned.origin)? else { return Ok(None) };
        let mut named = self.clone();
        named.set.push(("pipeline.name".to_owned(), name));
        Ok(Some(Planned { origin: planned.origin.clone(), ..named.planned_to(purpose, from, connectors)? }))
    }

    /// Reads and plans the definition with `choices`, whatever its checkpoints have.
    pub fn plan_with(&self, choices: &Choices, connectors: &dyn Connectors) -> Result<Plan> {
        self.planned_by(&|planner| planner.plan(choices), connectors).map(|planned| planned.plan)
    }

    /// Reads and plans the definition for the checkpoint `from`.
    pub fn planned_to(&self, purpose: Purpose, from: &StartFrom, connectors: &dyn Connectors) -> Result<Planned> {
        self.planned_by(&|planner| plan_for(planner, from, purpose), connectors)
    }

    fn planned_by(&self, plan: &dyn Fn(&Planner) -> Result<Plan>, connectors: &dyn Connectors) -> Result<Planned> {
        let name = self.file.display().to_string();
        let text = read_definition(&self.file)?;
        let text = sql::Text { name: &name, sql: &text };
        let version = || self.digest();
        let (mut planner, named) = if graph::is_graph(&name) {
            (Planner::of_graph(text, &self.set, connectors)?, graph::is_named(text))
        } else {
            (Planner::of_sql(text, &self.set, connectors)?, sql::is_named(text))
        };
        planner.version = &version;
        let plan = plan(&planner)?;
        let named = named || self.set.iter().any(|(setting, _)| sql::names_pipeline(setting));
        Ok(Planned { plan, origin: self.origin(named) })
    }

    /// Reads and plans the definition without its deployment and its checkpoints. None if all its queries are among the omissions of `offline`.
    pub fn plan_offline(&self, offline: &Offline) -> Result<Option<Plan>> {
        let name = self.file.display().to_string();
        let text = read_definition(&self.file)?;
        let text = sql::Text { name: &name, sql: &text };
        if graph::is_graph(&name) {
            return graph::plan(text, &self.set, offline).map(Some).map_err(all);
        }
        match sql::script(text, &self.set, offline)?.plan {
            // This gives the error for a definition that writes nothing.
            None if !offline.omissions.has_queries() => sql::plan(text, &self.set, offline).map(Some),
            plan => Ok(plan),
        }
    }

    /// True if the file is valid SQL without a query to run, such as one of shared tables.
    pub fn only_declares(&self, connectors: &dyn Connectors) -> bool {
        let Some(sql) = self.reread_sql() else { return false };
        let offline = Offline::new(connectors);
        let script = sql::script(sql::Text { name: &self.file.display().to_string(), sql: &sql }, &self.set, &offline);
        script.is_ok_and(|script| script.plan.is_none()) && !offline.omissions.has_queries()
    }

    /// A note on the functions that mean something else in Flink, if the definition looks written for Flink and sets no dialect.
    pub fn flink_note(&self) -> Option<String> {
        let has_dialect = self.set.iter().any(|(setting, _)| setting.eq_ignore_ascii_case("dialect"));
        let sql = self.reread_sql().filter(|_| !has_dialect)?;
        let other = sql::other_in_flink(sql::Text { name: &self.file.display().to_string(), sql: &sql });
        let mean = if other.len() == 1 { "means" } else { "mean" };
        (!other.is_empty()).then(|| {
            format!(
                "{} {mean} something else in Flink, for which this definition seems to be written: SET 'dialect' = 'flink'",
                other.join(", ")
            )
        })
    }

    /// The text of a definition in SQL. None for standard input or a pipe, which can be read only once.
    fn reread_sql(&self) -> Option<String> {
        (self.file != Path::new("-") && self.file.is_file()).then(|| read_sql(&self.file).ok()).flatten()
    }

    fn origin(&self, named: bool) -> Origin {
        let folder = match self.file.parent() {
            Some(folder) if folder != Path::new("") => folder,
            _ => Path::new("."),
        };
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        let file = match self.file.file_name() {
            Some(name) if self.file != Path::new("-") => name.to_string_lossy().into_owned(),
            _ => "standard input".to_owned(),
        };
        Origin { file, folder: folder.display().to_string(), named }
    }

    /// Opens the pipeline's checkpoint store and reads its log. Creates nothing.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if the pipeline has no checkpoints, or if they belong to another
    /// definition.
    pub fn stored(&self, planned: &Planned) -> Result<(Store, Log)> {
        let settings = &planned.plan.settings;
        let location = settings.checkpoint_store.as_deref().ok_or_else(|| {
            Error::invalid(format!("{}: the pipeline has no checkpoints", self.file.display()))
                .help("SET 'checkpoint_store' to the place where its runs keep them; for a server's pipeline, pass its store with --set checkpoint_store=…")
        })?;
        let store = Store::existing(location, &settings.name)?;
        let log = Log::read(&store)?;
        let within = |error: Error| error.within(format!("checkpoint store {}", store.location()));
        log.expect_definition(&planned.origin).map_err(within)?;
        Ok((store, log))
    }
}

/// Reads a definition, or another text file that a user has written. `-` is standard input.
pub fn read(file: &Path) -> Result<String> {
    let bytes = if file == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
    } else {
        std::fs::read(file)
    };
    let name = file.display();
    let bytes = bytes.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    text::decode(&bytes).map_err(|error| error.within(name.to_string()))
}

/// Reads a definition. If it is in a project, its variables get their defaults.
pub fn read_definition(file: &Path) -> Result<String> {
    with_defaults(sql::Text { name: &file.display().to_string(), sql: &read(file)? })
}

/// Reads a definition in SQL. An operator graph is an error.
pub fn read_sql(file: &Path) -> Result<String> {
    match graph::is_graph(&file.display().to_string()) {
        true => Err(Error::invalid(format!("{} is an operator graph, and the shell speaks SQL", file.display()))
            .help("highwater show tables lists its sources, steps and sinks, highwater show plan shows its plan")),
        false => read_definition(file),
    }
}
