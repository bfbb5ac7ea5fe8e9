//! Cancel requests, which come over a connection of their own with the key of a session.

use crate::error::{Result, SqlError, code};
use highwater_core::error::poison::lock;
use rand::TryRngCore;
use rand::rngs::OsRng;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// The key of a session.
pub struct CancelKey {
    /// Stands for the process id of PostgreSQL's backend.
    pub id: u32,
    pub secret: u32,
    pub canceled: AtomicBool,
}

/// The keys of all sessions.
#[derive(Default)]
pub struct CancelKeys(Mutex<Vec<Weak<CancelKey>>>);

impl CancelKeys {
    /// A new key, which is valid until it is dropped.
    pub fn issue(&self) -> Result<Arc<CancelKey>> {
        let random = || OsRng.try_next_u32().map_err(|error| SqlError::new(code::INTERNAL_ERROR, error.to_string()));
        // clients read the id as a signed number
        let key = Arc::new(CancelKey { id: random()? >> 1, secret: random()?, canceled: AtomicBool::new(false) });
        let mut keys = lock(&self.0);
        keys.retain(|key| key.strong_count() > 0);
        keys.push(Arc::downgrade(&key));
        Ok(key)
    }

    pub fn cancel(&self, id: u32, secret: u32) {
        if let Some(key) =
            lock(&self.0).iter().filter_map(Weak::upgrade).find(|key| (key.id, key.secret) == (id, secret))
        {
            key.canceled.store(true, Ordering::Relaxed);
        }
    }
}
