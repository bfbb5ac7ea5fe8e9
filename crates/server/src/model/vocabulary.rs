//! The names that a definition can use, for completion in editors.

use highwater_connector::options::NamedOption;
use highwater_connector::{ConnectorSpec, FORMATS, OptionSpec, TABLE_OPTIONS, Takes};
use serde::Serialize;
use std::sync::LazyLock;
use utoipa::ToSchema;

/// A vocabulary that is made when it is first asked for: describing all functions would delay the server's start.
pub type LazyVocabulary = LazyLock<Vocabulary, Box<dyn FnOnce() -> Vocabulary + Send>>;

/// The functions, settings, connectors and formats of this server's program
#[derive(Debug, Serialize, ToSchema)]
pub struct Vocabulary {
    /// The functions of SQL
    functions: Vec<Function>,
    /// The settings of `SET`
    settings: Vec<NamedValue>,
    /// The options that every table may have
    table_options: Vec<NamedValue>,
    /// The connectors
    connectors: Vec<OptionGroup>,
    /// The formats
    formats: Vec<OptionGroup>,
}

/// A function of SQL
#[derive(Debug, Serialize, ToSchema)]
pub struct Function {
    /// Name of the function
    pub name: String,
    /// Its description in one line
    pub about: String,
}

/// A connector or a format
#[derive(Debug, Serialize, ToSchema)]
struct OptionGroup {
    /// The value of the option `connector` or `format`
    name: &'static str,
    /// Its description in one line
    about: &'static str,
    /// Its own options
    options: Vec<NamedValue>,
}

/// An option or a setting
#[derive(Debug, Serialize, ToSchema)]
struct NamedValue {
    /// Its name. A `*` stands for the name of a column, or of an option of another system
    name: String,
    /// Its description, in Markdown
    about: &'static str,
    /// The values that it takes, if they can be listed
    values: Vec<&'static str>,
}

impl NamedValue {
    fn of(NamedOption { spec, name }: NamedOption) -> NamedValue {
        let values = match spec.takes {
            Takes::Flag => vec!["true", "false"],
            Takes::Choice(values) | Takes::Name(_, values) => values.to_vec(),
            _ => Vec::new(),
        };
        NamedValue { name: name.into_owned(), about: spec.about, values }
    }

    fn all(specs: &[&OptionSpec]) -> Vec<NamedValue> {
        specs.iter().map(|spec| NamedValue::of(NamedOption::from(*spec))).collect()
    }
}

impl Vocabulary {
    /// The vocabulary of a program with these functions, settings and connectors.
    pub fn new(functions: Vec<Function>, settings: &[&OptionSpec], connectors: &[ConnectorSpec]) -> Vocabulary {
        let connector = |spec: &ConnectorSpec| {
            // the formats list their options themselves, but not under a prefix such as `key.`
            let is_listed = |option: &NamedOption| {
                let mut others = FORMATS.iter().flat_map(|format| format.options).chain(TABLE_OPTIONS);
                others.any(|other| other.name == option.name)
            };
            let options = spec.declared().into_iter().filter(|option| !is_listed(option)).map(NamedValue::of);
            OptionGroup { name: spec.name, about: spec.about, options: options.collect() }
        };
        let formats = FORMATS.iter();
        Vocabulary {
            functions,
            settings: NamedValue::all(settings),
            table_options: NamedValue::all(TABLE_OPTIONS),
            connectors: connectors.iter().map(connector).collect(),
            formats: formats
                .map(|spec| OptionGroup { name: spec.name, about: spec.about, options: NamedValue::all(spec.options) })
                .collect(),
        }
    }
}
