//! The bounds of scaling by load, from the command line to the desired state. The cluster's simulation tests the decisions.

use super::{COPY, Machine};
use serde_json::{Value, json};

#[test]
fn bounds_last_until_a_number_of_workers_is_submitted() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    let submit = |options: &[&str]| {
        machine.submit("copy", COPY, options);
        let details = machine.describe("copy");
        (details["workers"].as_u64().unwrap(), details["autoscale"].clone())
    };
    let bounds = json!({"min": 2, "max": 4, "after_seconds": 600});
    assert_eq!(submit(&["--workers=2..4", "--scale-after=10m"]), (2, bounds.clone()));
    assert_eq!(submit(&[]), (2, bounds));
    assert_eq!(submit(&["--workers=1..3"]), (2, json!({"min": 1, "max": 3, "after_seconds": 180})));
    assert!(machine.ask(&["status", "copy"]).contains("workers: 2, scaling from 1 to 3"));
    assert_eq!(submit(&["--workers=2"]), (2, Value::Null));

    for (workers, after, message) in [
        ("4..2", "1m", "cannot scale from 4 to 2 workers"),
        ("0..2", "1m", "a number from 1 to 1024"),
        ("1..2", "1s", "from 15 seconds to 24 hours"),
        ("2", "1m", "needs a range of workers"),
    ] {
        let (code, _, error) = machine.run(&["submit", "copy.sql", "--workers", workers, "--scale-after", after]);
        assert!(code == 2 && error.contains(message), "{workers} after {after}: {error}");
    }
}
