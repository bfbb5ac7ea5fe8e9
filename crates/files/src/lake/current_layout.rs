//! The newest layout of a table that a process knows. Writers move to it between commits, and so follow other engines' changes.

use super::TableLayout;
use highwater_core::error::Result;
use highwater_core::error::poison::lock;
use highwater_core::time::Clock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The age at which the layout is loaded again. Only the process of the committer learns of changes without that.
const AGE_MAX: Duration = Duration::from_secs(5 * 60);

/// See the module.
pub struct CurrentLayout<F>(Mutex<Option<Known<F>>>);

struct Known<F> {
    layout: Arc<dyn TableLayout<F>>,
    /// When the table had it. None if it is only expected, and must not be used for files.
    seen: Option<Duration>,
}

impl<F> Default for CurrentLayout<F> {
    fn default() -> Self {
        CurrentLayout(Mutex::new(None))
    }
}

impl<F> CurrentLayout<F> {
    pub fn get(&self) -> Option<Arc<dyn TableLayout<F>>> {
        lock(&self.0).as_ref().map(|known| Arc::clone(&known.layout))
    }

    /// Records a layout that the table has now.
    pub fn set(&self, layout: Arc<dyn TableLayout<F>>, clock: &dyn Clock) {
        *lock(&self.0) = Some(Known { layout, seen: Some(clock.monotonic()) });
    }

    /// A layout by which rows can be checked and routed. If none is known, it is the `expected` one.
    pub fn or_expected(
        &self,
        expected: impl FnOnce() -> Result<Arc<dyn TableLayout<F>>>,
    ) -> Result<Arc<dyn TableLayout<F>>> {
        let layout = self.get().map_or_else(expected, Ok)?;
        Ok(Arc::clone(&lock(&self.0).get_or_insert(Known { layout, seen: None }).layout))
    }

    /// A layout that the table had recently, for which it may call `load`.
    pub fn recent(
        &self,
        clock: &dyn Clock,
        load: impl FnOnce() -> Result<Arc<dyn TableLayout<F>>>,
    ) -> Result<Arc<dyn TableLayout<F>>> {
        if let Some(Known { layout, seen: Some(seen) }) = &*lock(&self.0)
            && clock.monotonic().saturating_sub(*seen) < AGE_MAX
        {
            return Ok(Arc::clone(layout));
        }
        load().inspect(|layout| self.set(Arc::clone(layout), clock))
    }
}
