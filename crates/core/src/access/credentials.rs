//! Recognises keys and tokens by their content, so that they stay closed wherever they were saved or copied to.
//!
//! Rows come from strangers, who must not be able to end a pipeline with a text that looks like a key. So a file counts only
//! if it has nothing but the form of a credential, or if it has a key or a token that this cluster really accepts.

use crate::text::decode_lossy;
use crate::tls::authority::CA_KEY_FILE;
use crate::tls::{CA_FILE, CERTIFICATE_FILE, KEY_FILE, certificates};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The start of every API token. 64 hex digits follow.
pub const TOKEN_PREFIX: &str = "hw_";

/// Length of a token's random part, and of its hash.
const HEX_DIGITS: usize = 64;

/// Larger files are taken for data without being read.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// What a file holds, if it is no data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Credential {
    AuthorityKey,
    NodeKey,
    /// A private key of something else, such as a client of Kafka.
    OtherKey,
    Token,
    /// Names, roles and hashes, as `--tokens` takes them.
    TokenList,
}

impl Credential {
    /// Its name in messages.
    pub(super) fn text(self) -> &'static str {
        match self {
            Credential::AuthorityKey => "the key of a certificate authority",
            Credential::NodeKey => "the key of a node",
            Credential::OtherKey => "a private key",
            Credential::Token => "an API token",
            Credential::TokenList => "a server's list of tokens",
        }
    }
}

/// The files by which a server knows the keys and tokens of its cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ClusterFiles {
    /// The folder of `--tls`, as an absolute path.
    pub tls: Option<PathBuf>,
    /// The file of `--tokens`, as an absolute path.
    pub tokens: Option<PathBuf>,
}

impl ClusterFiles {
    /// The credential in `file`, which is a resolved path.
    pub(super) fn find_credential(&self, file: &Path) -> Option<Credential> {
        if file.ends_with(CA_KEY_FILE) {
            return Some(Credential::AuthorityKey);
        }
        let text = read_small_file(file)?;
        let has_key = text.contains("PRIVATE KEY-----");
        if has_key && let Some(key) = self.find_cluster_key(&text, file) {
            return Some(key);
        }
        if self.has_token(&text) {
            return Some(Credential::Token);
        }
        if has_key && text.trim_start().starts_with("-----BEGIN ") {
            return Some(Credential::OtherKey);
        }
        is_token_list(&text).then_some(Credential::TokenList)
    }

    /// Finds the key of the authority or of a node in `text`. Nodes' certificates are looked for beside `file` and in the folders
    /// beside that of `--tls`, where `highwater server certs` writes them.
    fn find_cluster_key(&self, text: &str, file: &Path) -> Option<Credential> {
        let own = self.tls.as_deref()?;
        let certificates_in = |folder: &Path, name| certificates(&folder.join(name)).unwrap_or_default();
        let authorities = certificates_in(own, CA_FILE);
        if has_key_of(text, &authorities) {
            return Some(Credential::AuthorityKey);
        }
        let siblings = std::fs::read_dir(own.join("..")).into_iter().flatten().flatten().map(|entry| entry.path());
        siblings
            .chain([own].into_iter().chain(file.parent()).map(Path::to_owned))
            .filter(|folder| certificates_in(folder, CA_FILE).iter().any(|trusted| authorities.contains(trusted)))
            .any(|folder| has_key_of(text, &certificates_in(&folder, CERTIFICATE_FILE)))
            .then_some(Credential::NodeKey)
    }

    /// True if `text` is a token, or has one that the server accepts.
    fn has_token(&self, text: &str) -> bool {
        let token_at = |(start, _)| {
            let token = text.get(start..start + TOKEN_PREFIX.len() + HEX_DIGITS)?;
            is_hex(&token[TOKEN_PREFIX.len()..]).then_some(token)
        };
        let tokens: Vec<&str> = text.match_indices(TOKEN_PREFIX).filter_map(token_at).collect();
        let Some(first) = tokens.first() else { return false };
        if *first == text.trim() {
            return true;
        }
        let list = self.tokens.as_deref().and_then(read_text).unwrap_or_default();
        tokens.iter().any(|token| list.contains(blake3::hash(token.as_bytes()).to_hex().as_str()))
    }
}

/// True if `path` is named like a file of `highwater server certs`, or like a saved token. A table could otherwise replace the authority
/// that a node trusts, or follow an empty file until a token is saved in it.
pub(super) fn has_reserved_name(path: &Path) -> bool {
    [CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE].iter().any(|name| path.ends_with(name))
        || path.extension().is_some_and(|extension| extension == "token")
}

fn read_small_file(file: &Path) -> Option<String> {
    // reading a pipe or a file of /proc, which has no size, may block or consume it
    let metadata = file.metadata().ok()?;
    let is_small = metadata.is_file() && (1..=FILE_BYTES_MAX).contains(&metadata.len());
    is_small.then(|| read_text(file))?
}

/// Neither invalid bytes elsewhere in `file` nor the zeros of UTF-16 without a mark may hide a key or a token.
fn read_text(file: &Path) -> Option<String> {
    Some(decode_lossy(&std::fs::read(file).ok()?).replace('\0', ""))
}

/// True if `text` has the private key of one of `certificates`.
fn has_key_of(text: &str, certificates: &[CertificateDer<'static>]) -> bool {
    let keys = PrivateKeyDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok);
    keys.filter_map(|key| rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).ok()).any(|key| {
        certificates
            .iter()
            .any(|certificate| CertifiedKey::new(vec![certificate.clone()], key.clone()).keys_match().is_ok())
    })
}

fn is_token_list(text: &str) -> bool {
    let is_entry = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().take(4).collect();
        matches!(words[..], [_, "read" | "operate" | "admin", hash] if is_hex(hash))
    };
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let mut entries = lines.filter(|line| !line.is_empty()).peekable();
    entries.peek().is_some() && entries.all(is_entry)
}

fn is_hex(text: &str) -> bool {
    text.len() == HEX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
