//! API tokens, in a file with one line for each: name, role, and the BLAKE3 hash of the token.

use highwater_core::access::TOKEN_PREFIX;
use highwater_core::error::{Error, Result};
use highwater_core::text;
use highwater_core::tls::reload::Reloading;
use highwater_runtime::mesh::Secret;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Permissions of a token. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads pipelines and nodes, and queries views.
    Read,
    /// Checks, previews, submits, starts, stops and removes pipelines.
    Operate,
    /// Drains nodes and reads the audit.
    Admin,
}

impl Role {
    /// Name of the role.
    pub fn text(self) -> &'static str {
        match self {
            Role::Read => "read",
            Role::Operate => "operate",
            Role::Admin => "admin",
        }
    }
}

impl std::str::FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Role, String> {
        let found = [Role::Read, Role::Operate, Role::Admin].into_iter().find(|role| role.text() == text);
        found.ok_or_else(|| "the role is read, operate or admin".to_owned())
    }
}

/// The holder of a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// Name of the token, for the audit.
    pub name: String,
    /// Role of the token.
    pub role: Role,
}

/// The tokens that a server accepts.
#[derive(Debug)]
pub struct Tokens {
    file: PathBuf,
    known: Reloading<Vec<(Principal, blake3::Hash)>>,
}

impl Tokens {
    /// Reads `file`, now and whenever it has changed.
    pub fn open(file: &Path) -> Result<Tokens> {
        let watched = file.to_owned();
        let known = Reloading::new(vec![watched.clone()], move || read(&watched))?;
        Ok(Tokens { file: std::path::absolute(file).unwrap_or_else(|_| file.to_owned()), known })
    }

    /// As [`Tokens::open`]. A missing file is created without tokens.
    pub fn open_or_create(file: &Path) -> Result<Tokens> {
        match File::options().write(true).create_new(true).mode(0o600).open(file) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                Err(Error::unavailable(format!("{}: {error}", file.display())).caused_by(error))
            }
            _ => Tokens::open(file),
        }
    }

    /// Tells another account of this machine how it gets a token with `role`.
    pub fn advice(&self, role: Role) -> String {
        format!(
            "the server's account creates one with `highwater server token NAME --role {} --tokens {}`",
            role.text(),
            self.file.display()
        )
    }

    /// The holder of `token`, if it is known.
    pub fn find(&self, token: &str) -> Option<Principal> {
        // blake3 compares hashes in constant time
        let hash = blake3::hash(token.as_bytes());
        self.known.current().iter().find(|(_, known)| *known == hash).map(|(principal, _)| principal.clone())
    }
}

/// Makes a token for `principal`, adds its line to `file`, and returns it.
pub fn issue(file: &Path, principal: &Principal) -> Result<String> {
    let Principal { name, role } = principal;
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control() || c == '#') {
        return Err(Error::invalid(format!("'{name}' is not a name for a token")).help("use one word without '#'"));
    }
    if file.exists() && read(file)?.iter().any(|(known, _)| known.name == *name) {
        return Err(Error::invalid(format!("{} has a token '{name}' already", file.display()))
            .help("delete its line to revoke it"));
    }
    let token = format!("{TOKEN_PREFIX}{}", Secret::generate()?.reveal());
    let is_line_open = std::fs::read(file).is_ok_and(|bytes| bytes.last().is_some_and(|last| *last != b'\n'));
    let line =
        format!("{}{name} {} {}\n", if is_line_open { "\n" } else { "" }, role.text(), blake3::hash(token.as_bytes()));
    let added =
        File::options().create(true).append(true).open(file).and_then(|mut file| file.write_all(line.as_bytes()));
    added.map(|()| token).map_err(|error| Error::unavailable(format!("{}: {error}", file.display())))
}

fn read(file: &Path) -> Result<Vec<(Principal, blake3::Hash)>> {
    let add = format!("`highwater server token NAME --role ROLE --tokens {}` adds a line", file.display());
    let bytes = std::fs::read(file).map_err(|error| Error::invalid(error.to_string()).help(&add));
    let text = bytes.and_then(|bytes| text::decode(&bytes));
    let tokens = text.and_then(|text| parse(&text).map_err(|error| error.help(&add)));
    tokens.map_err(|error| error.within(file.display().to_string()))
}

/// Errors never quote a line, into which a user may have pasted the token itself.
fn parse(text: &str) -> Result<Vec<(Principal, blake3::Hash)>> {
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let wrong = |reason: &str| Error::invalid(format!("line {number}: {reason}"));
        match line.split('#').next().unwrap_or_default().split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            [name, role, hash] => {
                let principal =
                    Principal { name: name.to_owned(), role: role.parse().map_err(|reason: String| wrong(&reason))? };
                tokens.push((principal, hash.parse().map_err(|_| wrong("the hash of a token has 64 hex digits"))?));
            }
            _ => return Err(wrong("expected a name, a role and a hash")),
        }
    }
    Ok(tokens)
}
