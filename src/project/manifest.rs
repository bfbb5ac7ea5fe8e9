//! Reads `highwater.toml`.

use super::section::{Section, TomlFile};
use highwater_connector::options::bytes;
use highwater_core::error::{Error, Result, nearest};
use highwater_server::cluster::record::Name;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml_edit::Item;

/// The name of the file that makes a folder a project.
pub const MANIFEST: &str = "highwater.toml";

const RESOURCE_KEYS: [&str; 4] = ["workers", "processes", "standby", "memory"];

/// The values of variables, by their names.
pub type Variables = BTreeMap<String, String>;

/// A project, as its manifest describes it.
#[derive(Debug)]
pub struct Project {
    /// Its folder, as seen from the current directory.
    pub root: PathBuf,
    pub name: String,
    /// The default of each variable.
    pub variables: Variables,
    /// The topics, tables and paths that several pipelines are meant to write.
    pub shared_targets: Vec<String>,
    pub pipelines: BTreeMap<String, Pipeline>,
    environments: BTreeMap<String, Environment>,
}

/// A pipeline of a project.
#[derive(Debug)]
pub struct Pipeline {
    /// The path of its definition within the project.
    pub file: String,
    resources: Resources,
}

/// The resources of a pipeline. Those that are not given have their defaults, whatever the server has.
#[derive(Debug, Clone, Default)]
pub struct Resources {
    pub workers: Option<Workers>,
    pub processes: Option<u16>,
    pub standby: Option<bool>,
    /// The setting `memory_limit`.
    pub memory: Option<String>,
}

/// The worker threads in each process of a pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workers {
    Fixed(u16),
    /// Scaled by load.
    Between(u16, u16),
}

/// A server, and the values that differ there.
#[derive(Debug, Clone, Default)]
pub struct Environment {
    /// None for a project without environments.
    pub name: Option<String>,
    pub server: Option<String>,
    pub context: Option<String>,
    /// The absolute path on the server at which relative paths begin.
    pub directory: Option<String>,
    /// All variables of the project.
    pub variables: Variables,
    resources: BTreeMap<String, Resources>,
}

impl Workers {
    /// Parses a number, or a range such as `2..8`.
    pub fn parse(text: &str) -> Result<Workers, &'static str> {
        let number = |text: &str| {
            let number = text.parse::<u16>().ok().filter(|number| (1..=1024).contains(number));
            number.ok_or("expected a number from 1 to 1024, or a range such as 2..8")
        };
        match text.split_once("..") {
            Some((min, max)) => Ok(Workers::Between(number(min)?, number(max)?)),
            None => number(text).map(Workers::Fixed),
        }
    }
}

impl Project {
    /// The project in `folder` or in the nearest folder above it, if there is one.
    pub fn around(folder: &Path) -> Result<Option<Project>> {
        let Ok(resolved) = Path::new(".").join(folder).canonicalize() else { return Ok(None) };
        let Some(levels) = resolved.ancestors().position(|above| above.join(MANIFEST).is_file()) else {
            return Ok(None);
        };
        // a relative path keeps the places in messages short
        Project::read(&(0..levels).fold(folder.to_owned(), |path, _| folder_above(&path))).map(Some)
    }

    /// The project in the folder `root`, or else the one around the current directory.
    pub fn open(root: Option<&Path>) -> Result<Project> {
        let missing = || {
            Error::invalid(format!("there is no {MANIFEST} in this folder or above it"))
                .help("create a project with `highwater init --project`")
        };
        root.map_or_else(|| Project::around(Path::new(""))?.ok_or_else(missing), Project::read)
    }

    fn read(root: &Path) -> Result<Project> {
        let name = root.join(MANIFEST).display().to_string();
        Project::parse(root, &name, &highwater_core::text::read(&root.join(MANIFEST))?)
    }

    fn parse(root: &Path, file_name: &str, text: &str) -> Result<Project> {
        let file = TomlFile::parse(file_name, text)?;
        let top = file.root();
        top.expect_keys("key", &["name", "variables", "shared_targets", "pipelines", "environments"])?;
        let name =
            top.get("name", "a name of up to 64 letters, digits, '-' and '_'", |item| Name::new(item.as_str()?).ok())?;
        let unnamed =
            || Error::invalid("the project has no name").help("begin the file with a line like: name = \"shop\"");
        let texts = |item: &Item| -> Option<Vec<String>> {
            item.as_array()?.iter().map(|value| value.as_str().map(str::to_owned)).collect()
        };
        let mut project = Project {
            root: root.to_owned(),
            name: name.ok_or_else(|| unnamed().within(file_name))?.into(),
            variables: top.section("variables")?.map_or(Ok(Variables::new()), read_variables)?,
            shared_targets: top.get("shared_targets", "a list of strings", texts)?.unwrap_or_default(),
            pipelines: BTreeMap::new(),
            environments: BTreeMap::new(),
        };

        if let Some(all) = top.section("pipelines")? {
            for (name, section) in all.sections()? {
                Name::new(name).map_err(|error| all.error_at_key(name, error))?;
                section.expect_keys("key", &[&["file"][..], &RESOURCE_KEYS].concat())?;
                let missing = Error::invalid(format!("pipeline '{name}' has no 'file'"))
                    .help(format!("add a line like: file = \"pipelines/{name}.sql\""));
                let file = section.text("file")?.ok_or_else(|| all.error_at_key(name, missing))?;
                project.pipelines.insert(name.to_owned(), Pipeline { file, resources: read_resources(section)? });
            }
        }
        for (name, section) in top.section("environments")?.map_or(Ok(Vec::new()), |all| all.sections())? {
            let environment = project.read_environment(name, section)?;
            project.environments.insert(name.to_owned(), environment);
        }
        Ok(project)
    }

    fn read_environment(&self, name: &str, section: Section) -> Result<Environment> {
        section.expect_keys("key", &["server", "context", "directory", "variables", "pipelines"])?;
        let absolute = |item: &Item| item.as_str().filter(|path| Path::new(path).is_absolute()).map(str::to_owned);
        let mut environment = Environment {
            name: Some(name.to_owned()),
            server: section.text("server")?,
            context: section.text("context")?,
            directory: section.get("directory", "an absolute path on the server's machine", absolute)?,
            variables: self.variables.clone(),
            resources: BTreeMap::new(),
        };
        if environment.server.is_some() && environment.context.is_some() {
            return Err(
                section.error_at_key("context", Error::invalid("give either 'server' or 'context', but not both"))
            );
        }

        if let Some(variables) = section.section("variables")? {
            variables.expect_keys("variable", &Vec::from_iter(self.variables.keys().map(String::as_str)))?;
            environment.variables.extend(read_variables(variables)?);
        }
        if let Some(pipelines) = section.section("pipelines")? {
            pipelines.expect_keys("pipeline", &Vec::from_iter(self.pipelines.keys().map(String::as_str)))?;
            for (pipeline, resources) in pipelines.sections()? {
                resources.expect_keys("key", &RESOURCE_KEYS)?;
                environment.resources.insert(pipeline.to_owned(), read_resources(resources)?);
            }
        }
        Ok(environment)
    }

    /// The environment called `name`. The name may be left out unless the project has several.
    pub fn environment(&self, name: Option<&str>) -> Result<Environment> {
        let names = Vec::from_iter(self.environments.keys().map(String::as_str));
        let name = match (name, names.as_slice()) {
            (Some(name), _) => name,
            (None, []) => return Ok(Environment { variables: self.variables.clone(), ..Environment::default() }),
            (None, [only]) => *only,
            (None, _) => {
                let error = Error::invalid(format!("project '{}' has several environments", self.name));
                return Err(error.help(format!("choose one with --env: {}", names.join(", "))));
            }
        };
        self.environments.get(name).cloned().ok_or_else(|| {
            let error = Error::invalid(format!("project '{}' has no environment '{name}'", self.name));
            error.help(match nearest(name, names.iter().copied()) {
                Some(near) => format!("did you mean '{near}'?"),
                None => format!("declare it in {MANIFEST} as [environments.{name}]"),
            })
        })
    }

    /// The resources that the pipeline called `name` has in `environment`.
    pub fn resources(&self, name: &str, environment: &Environment) -> Resources {
        let usual = self.pipelines.get(name).map(|pipeline| pipeline.resources.clone()).unwrap_or_default();
        let special = environment.resources.get(name).cloned().unwrap_or_default();
        Resources {
            workers: special.workers.or(usual.workers),
            processes: special.processes.or(usual.processes),
            standby: special.standby.or(usual.standby),
            memory: special.memory.or(usual.memory),
        }
    }
}

/// The folder that contains `folder`. It ends in `..` only if `folder` is a link or does not end in a name.
fn folder_above(folder: &Path) -> PathBuf {
    let parent = folder.parent().filter(|_| folder.file_name().is_some() && !folder.is_symlink());
    parent.map_or_else(|| folder.join(".."), Path::to_owned)
}

fn read_resources(section: Section) -> Result<Resources> {
    let workers = |item: &Item| {
        let workers = Workers::parse(&text_of(item)?).ok()?;
        (!matches!(workers, Workers::Between(min, max) if min > max)).then_some(workers)
    };
    let processes = |item: &Item| u16::try_from(item.as_integer()?).ok().filter(|count| (1..=1024).contains(count));
    let memory = |item: &Item| text_of(item).filter(|text| bytes(text).is_ok());
    Ok(Resources {
        workers: section.get("workers", "a number from 1 to 1024, or a range such as \"2..8\"", workers)?,
        processes: section.get("processes", "a number from 1 to 1024", processes)?,
        standby: section.get("standby", "true or false", Item::as_bool)?,
        memory: section.get("memory", "a size such as \"512 MiB\"", memory)?,
    })
}

fn read_variables(section: Section) -> Result<Variables> {
    // A line break would move the places of all later errors in a definition.
    let value = |item: &Item| text_of(item).filter(|text| !text.contains('\n') && !text.contains("${var:"));
    let mut variables = Variables::new();
    for name in section.keys() {
        let expected = "a number, true, false, or a string of one line without other variables";
        variables.extend(section.get(name, expected, value)?.map(|value| (name.to_owned(), value)));
    }
    Ok(variables)
}

fn text_of(item: &Item) -> Option<String> {
    let number = || item.as_integer().map(|it| it.to_string()).or_else(|| item.as_float().map(|it| format!("{it:?}")));
    item.as_str().map(str::to_owned).or_else(number).or_else(|| item.as_bool().map(|it| it.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str =
        "name = 'shop'\nvariables.limit = 5\npipelines.a = { file = 'a.sql', workers = 2, standby = true }\n";

    fn parse(rest: &str) -> Result<Project> {
        Project::parse(Path::new(""), MANIFEST, &format!("{HEAD}{rest}"))
    }

    #[test]
    fn an_environment_overrides_only_what_it_names() {
        let project = parse("[environments.live]\nvariables.limit = 0.5\npipelines.a.workers = '2..8'").unwrap();
        let live = project.environment(None).unwrap();
        let resources = project.resources("a", &live);
        assert_eq!((resources.workers, resources.standby), (Some(Workers::Between(2, 8)), Some(true)));
        assert_eq!([&project.variables["limit"], &live.variables["limit"]], ["5", "0.5"]);
    }

    #[test]
    fn mistakes_have_their_places() {
        for (rest, expected) in [
            ("[pipelines.b]\nfile = 'b.sql'\nworker = 1", "highwater.toml:6:1: unknown key 'worker'"),
            ("[pipelines.b]\nworkers = 1", "highwater.toml:4:12: pipeline 'b' has no 'file'"),
            ("[pipelines.b]\nfile = 'b.sql'\nworkers = '8..2'", "highwater.toml:6:11: 'workers' must be a number"),
            ("[environments.live]\nvariables.limti = 1", "highwater.toml:5:11: unknown variable 'limti'"),
            ("[environments.live.pipelines.c]", "highwater.toml:4:30: unknown pipeline 'c'"),
            ("name = 'again'", "highwater.toml:4:1: duplicate key"),
        ] {
            let found = parse(rest).unwrap_err().to_string();
            assert!(found.starts_with(expected), "{found}");
        }
    }
}
