//! Failures while an operator is being built.

use highwater_core::error::Result;
use highwater_core::time::Epoch;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;

/// Returns `builder` with the `state` of its operator, or the error of making that state.
///
/// Timely panics if a builder is dropped, which would turn an outage into an internal error. So an idle operator takes the place.
pub fn with_state<S>(builder: OperatorBuilder<'_, Epoch>, state: Result<S>) -> Result<(OperatorBuilder<'_, Epoch>, S)> {
    match state {
        Ok(state) => Ok((builder, state)),
        Err(error) => {
            builder.build(|_| |_| {});
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_core::error::{Error, ErrorKind};

    #[test]
    fn an_outage_while_an_operator_is_built_stays_an_outage() {
        timely::example(|scope| {
            let state = Err::<(), _>(Error::unavailable("the store does not answer"));
            let error = with_state(OperatorBuilder::new("step".into(), scope), state).err();
            assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::Unavailable));
        });
    }
}
