//! Replaces `${var:NAME}` in a definition and in the files that it includes.
//!
//! This happens before the text is parsed or sent, so a server stores the values with each version, and knows nothing of variables.
//! `${env:…}` and `${file:…}` are left as they are, also within a value, and so is an escaped `$${var:NAME}`.

use super::manifest::{MANIFEST, Project, Variables};
use highwater_connector::passwords::hide_passwords;
use highwater_core::bundle::{self, Bundle};
use highwater_core::error::{Error, Excerpt, Result, nearest};
use highwater_core::text::decode;
use highwater_server::child;
use highwater_sql::{Text, graph, with_includes};
use std::path::Path;

const OPENING: &str = "${var:";

/// A definition with the values of its variables.
pub struct Rendered {
    /// Its own text.
    pub text: String,
    /// The files that it includes.
    pub includes: Bundle,
    /// Its text with those of the included files in their places.
    pub whole: String,
}

/// Gives the variables of the definition `text` these values.
pub fn render(text: Text, variables: &Variables) -> Result<Rendered> {
    let (whole, mut includes) = expand(text, None)?;
    let folder = Path::new(text.name).parent().unwrap_or(Path::new(""));
    let own = replace(text, variables)?;
    for (name, content) in &mut includes.0 {
        let included = Text { name: &folder.join(name).display().to_string(), sql: &decode(content)? };
        *content = replace(included, variables)?.into_bytes();
    }
    Ok(Rendered { text: own, includes, whole: replace(Text { sql: &whole, ..text }, variables)? })
}

/// `text` with the files that it includes from `folder` or else from beside it, and those files.
pub fn expand(text: Text, folder: Option<&Path>) -> Result<(String, Bundle)> {
    let (whole, read) = bundle::record(|| whole_of(text, folder));
    Ok((whole?, read.found))
}

fn whole_of(text: Text, folder: Option<&Path>) -> Result<String> {
    if graph::is_graph(text.name) { Ok(text.sql.to_owned()) } else { with_includes(text, folder) }
}

/// The project whose variables the definition `text` uses, if it uses any. Outside a project, `${var:` is ordinary text.
pub fn project_of(text: Text) -> Result<Option<Project>> {
    // A server's copy of a definition has its values already, even if the server's directory is within a project.
    if child::folder().is_some() {
        return Ok(None);
    }
    let project = Project::around(Path::new(text.name).parent().unwrap_or(Path::new("")));
    // planning reports an included file that cannot be read
    let has_variables = || whole_of(text, None).is_ok_and(|whole| whole.contains(OPENING));
    if matches!(project, Ok(None)) || !has_variables() { Ok(None) } else { project }
}

/// The definition `text` as it is planned on this machine: with the defaults of its project's variables.
pub fn with_defaults(text: Text) -> Result<String> {
    let Some(Project { variables, .. }) = project_of(text)? else { return Ok(text.sql.to_owned()) };
    // `render` would end a caller's recording of files, so it only finds the file and the line of an error.
    let replaced = replace(Text { sql: &whole_of(text, None)?, ..text }, &variables);
    replaced.or_else(|_| render(text, &variables).map(|rendered| rendered.whole))
}

fn replace(text: Text, variables: &Variables) -> Result<String> {
    let mut replaced = String::with_capacity(text.sql.len());
    for (index, line) in text.sql.split_inclusive('\n').enumerate() {
        let mut copied = 0;
        for (start, _) in line.match_indices(OPENING).filter(|(start, _)| !line[..*start].ends_with('$')) {
            let name = line[start + OPENING.len()..].split_once('}').map(|(name, _)| name);
            let end = start + OPENING.len() + name.map_or(0, |name| name.len() + 1);
            let place = || Excerpt {
                file: text.name.to_owned(),
                line: index + 1,
                column: line[..start].chars().count() + 1,
                length: line[start..end].chars().count(),
                text: hide_passwords(line.trim_end()),
            };
            let value =
                name.and_then(|name| variables.get(name)).ok_or_else(|| unknown(name, variables).at(place()))?;
            replaced.extend([line.get(copied..start).unwrap_or_default(), value.as_str()]);
            copied = end;
        }
        replaced.push_str(&line[copied..]);
    }
    Ok(replaced)
}

fn unknown(name: Option<&str>, variables: &Variables) -> Error {
    let Some(name) = name else { return Error::invalid("this variable has no closing brace") };
    Error::invalid(format!("unknown variable '{name}'")).help(
        match nearest(name, variables.keys().map(String::as_str)) {
            Some(near) => format!("did you mean '{near}'?"),
            None => format!("declare it with its default under [variables] in {MANIFEST}"),
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(sql: &str, expected: &str) {
        let variables = [("n".to_owned(), "7".to_owned()), ("key".to_owned(), "${env:KEY}".to_owned())].into();
        assert_eq!(
            replace(Text { name: "p.sql", sql }, &variables).unwrap_or_else(|error| error.to_string()),
            expected
        );
    }

    #[test]
    fn only_variables_are_replaced() {
        check("${var:n}${var:n} '${var:key}'\n'$${var:n}' '${file:a}'", "77 '${env:KEY}'\n'$${var:n}' '${file:a}'");
        check("1\n + ${var:other}", "p.sql:2:4: unknown variable 'other'");
        check("${var:n", "p.sql:1:1: this variable has no closing brace");
    }
}
