//! References in an option's value: `${env:NAME}` and `${file:/path}`.
//!
//! A definition is shown, compared and kept, so it should not have passwords in it. A reference is resolved in the process
//! that needs the value, when it needs it. The value goes nowhere else, and no message shows it. `$${` is a plain `${`.

use highwater_core::access;
use highwater_core::error::{Error, Result};
use highwater_core::text;
use std::borrow::Cow;
use std::fmt;
use std::path::Path;

/// Maximum size of a file with a secret.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// An option's value that must not be shown. Its `Debug` output does not show it either.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Keeps the value as written in the definition, with its references unresolved.
    pub fn new(text: impl Into<String>) -> Self {
        Secret(text.into())
    }

    /// True if the value has references.
    pub fn is_reference(&self) -> bool {
        has_references(&self.0)
    }

    /// The value, with its references resolved.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) if a variable or a file is missing. The error names it.
    pub fn reveal(&self) -> Result<String> {
        resolve(&self.0).map(Cow::into_owned)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// True if `text` has references.
pub(crate) fn has_references(text: &str) -> bool {
    text.contains("${")
}

/// `text` with its references resolved.
pub(crate) fn resolve(text: &str) -> Result<Cow<'_, str>> {
    if !has_references(text) {
        return Ok(Cow::Borrowed(text));
    }
    let (mut resolved, mut rest) = (String::new(), text);
    while let Some(start) = rest.find("${") {
        let (before, reference) = (&rest[..start], &rest[start + 2..]);
        if let Some(plain) = before.strip_suffix('$') {
            resolved.push_str(plain);
            resolved.push_str("${");
            rest = reference;
            continue;
        }
        resolved.push_str(before);
        let help = "references are ${env:NAME} and ${file:/path}; a plain ${ is written $${";
        let Some((reference, after)) = reference.split_once('}') else {
            return Err(Error::invalid("a reference has no closing brace").help(help));
        };
        resolved.push_str(&match reference.split_once(':') {
            Some(("env", name)) => variable(name)?,
            Some(("file", path)) => file(Path::new(path))?,
            Some((kind, _)) => return Err(Error::invalid(format!("unknown kind of reference '{kind}:'")).help(help)),
            None => return Err(Error::invalid("a reference must begin with 'env:' or 'file:'").help(help)),
        });
        rest = after;
    }
    resolved.push_str(rest);
    Ok(Cow::Owned(resolved))
}

fn variable(name: &str) -> Result<String> {
    access::check_variable(name)?;
    let wrong = |what| Error::invalid(format!("environment variable '{name}' {what}"));
    match std::env::var(name) {
        Ok(value) => Ok(value),
        Err(std::env::VarError::NotPresent) => Err(wrong("is not set").help("set it where the pipeline runs")),
        Err(std::env::VarError::NotUnicode(_)) => Err(wrong("is not UTF-8")),
    }
}

/// The content of a file, without the newline at its end.
fn file(path: &Path) -> Result<String> {
    access::check_secret(path)?;
    let wrong = |what: String| Error::invalid(format!("file '{}' {what}", path.display()));
    let unreadable = |error: std::io::Error| {
        wrong(format!("cannot be read: {error}")).external().help("does the file exist where the pipeline runs?")
    };
    let metadata = path.metadata().map_err(unreadable)?;
    if metadata.len() > FILE_BYTES_MAX {
        return Err(wrong("is too large for a value".into()));
    }
    let decoded = text::decode(&std::fs::read(path).map_err(unreadable)?);
    let mut text = decoded.map_err(|_| wrong("is not a text in UTF-8".into()).help(text::SAVE_AS_UTF_8))?;
    if text.ends_with('\n') {
        text.pop();
        text.truncate(text.trim_end_matches('\r').len());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;

    fn check(text: &str, expected: &str) {
        let found = resolve(text).map_or_else(|error| format!("error: {error}"), Cow::into_owned);
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn resolves_references_and_reports_missing_ones() {
        let path_variable = std::env::var("PATH").unwrap();
        let mut secret = tempfile::NamedTempFile::new().unwrap();
        secret.write_all(b"two\nlines\r\n").unwrap();
        let path = secret.path().display();
        check("plain $5 {x}", "plain $5 {x}");
        check("${env:PATH}/x", &format!("{path_variable}/x"));
        check(&format!("<${{file:{path}}}>"), "<two\nlines>");
        check("a$${b}", "a${b}");
        check("${env:NO_SUCH_THING}", "error: environment variable 'NO_SUCH_THING' is not set");
        check("${file:/no/such}", "error: file '/no/such' cannot be read: No such file or directory (os error 2)");
        check("${vault:x}", "error: unknown kind of reference 'vault:'");
        check("secret${x", "error: a reference has no closing brace");
        check("${hunter2}", "error: a reference must begin with 'env:' or 'file:'");
        assert_eq!(format!("{:?}", Secret::new("hunter2")), "Secret");

        // as Notepad and PowerShell save it
        fs::write(secret.path(), "\u{feff}hunter2\r\n").unwrap();
        check(&format!("${{file:{path}}}"), "hunter2");
        let wide: Vec<u8> = "\u{feff}hunter2\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(secret.path(), wide).unwrap();
        check(&format!("${{file:{path}}}"), "hunter2");
        fs::write(secret.path(), b"hunt\xe9r2").unwrap();
        check(&format!("${{file:{path}}}"), &format!("error: file '{path}' is not a text in UTF-8"));
    }
}
