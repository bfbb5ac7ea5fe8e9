//! The secret that the processes of one execution share.

use highwater_core::error::{Error, Result};
use highwater_core::text;
use rand::TryRng;
use rand::rngs::SysRng;
use std::fmt;
use std::path::Path;

/// The environment variable that holds the secret.
pub const SECRET_ENV: &str = "HIGHWATER_MESH_SECRET";

/// At least 32 characters of text, and the key that is derived from it. Never printed, logged or sent.
#[derive(Clone)]
pub struct Secret {
    text: String,
    key: [u8; 32],
}

impl Secret {
    /// Uses `text` as the secret, without the white space around it.
    ///
    /// # Errors
    /// `Invalid` if it is shorter than 32 characters: an attacker who records a handshake could brute-force it.
    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim();
        if text.len() < 32 {
            return Err(Error::invalid(format!("the mesh secret has {} characters; it needs at least 32", text.len()))
                .help("make one with: openssl rand -hex 32"));
        }
        let key = blake3::derive_key("highwater mesh secret, version 1", text.as_bytes());
        Ok(Secret { text: text.to_owned(), key })
    }

    /// Reads the secret from `file`, or else from [`SECRET_ENV`]; `None` if neither is there.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be read or the secret is too short.
    pub fn load(file: Option<&Path>) -> Result<Option<Self>> {
        if let Some(file) = file {
            let place = format!("mesh secret {}", file.display());
            let bytes = std::fs::read(file)
                .map_err(|error| Error::invalid(format!("cannot read it: {error}")).within(&place).caused_by(error))?;
            let text = text::decode(&bytes).map_err(|error| error.within(&place))?;
            return Self::parse(&text).map(Some).map_err(|error| error.within(&place));
        }
        match std::env::var(SECRET_ENV) {
            Ok(text) => Self::parse(&text).map(Some).map_err(|error| error.within(SECRET_ENV)),
            Err(_) => Ok(None),
        }
    }

    /// A new secret of 256 random bits, in hex.
    ///
    /// # Errors
    /// `Unavailable` if the operating system has no random numbers.
    pub fn generate() -> Result<Self> {
        Self::parse(&random_hex()?)
    }

    /// The text, to hand to a child process in its environment and nowhere else.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// The key for proofs.
    pub(super) fn key(&self) -> &[u8; 32] {
        &self.key
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// 32 random bytes of the operating system, in hex.
pub(super) fn random_hex() -> Result<String> {
    let mut bytes = [0; 32];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Error::unavailable("the operating system gives no random numbers").caused_by(error))?;
    Ok(hex(&bytes))
}

/// `bytes` in hex.
pub(super) fn hex(bytes: &[u8; 32]) -> String {
    blake3::Hash::from_bytes(*bytes).to_hex().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_long_and_redacted() {
        assert!(Secret::parse("short").unwrap_err().to_string().contains("5 characters; it needs at least 32"));
        let secret = Secret::generate().unwrap();
        assert_eq!(secret.reveal().len(), 64);
        assert!(!format!("{secret:?}").contains(&secret.reveal()[..8]));
        assert_eq!(Secret::parse(&format!(" {}\n", secret.reveal())).unwrap().key(), secret.key());
    }
}
