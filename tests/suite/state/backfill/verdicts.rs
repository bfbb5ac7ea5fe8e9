//! The table of verdicts for pairs of definitions, without any worker. `UPDATE_PLANS=1` writes verdicts.txt.

use super::*;
use crate::support::manifests::manifest_of;
use crate::support::pipeline::plan;
use highwater::connector::SplitStart;
use highwater_checkpoint::manifest::{SourceState, SplitState};
use highwater_core::time::Watermark;
use highwater_plan::Plan;
use highwater_start::beginning::describe_sink_keys;
use highwater_start::{Purpose, Stored, prepare};

const SUMS: &str = "SELECT user_id, sum(amount) FROM events GROUP BY user_id";
const LARGE_SUMS: &str = "SELECT user_id, sum(amount) FROM events WHERE amount > 5 GROUP BY user_id";
const HOURS: &str = "SELECT min(id), sum(amount) FROM tumble(events, ts, INTERVAL '1' HOUR) GROUP BY window_start";

/// What has happened besides the edit.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Circumstance {
    Plain,
    FromNow,
    Recompute,
    Refill,
    InputGone,
    InputGoneFromNow,
    Upgrade,
    UpgradeWithoutInput,
}

fn context() -> Context {
    Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 }
}

fn planned(world: &mut World, statements: &str) -> Plan {
    plan(&world.text(&world.with_store(statements), true), &world.connectors(statements))
}

/// The checkpoint of a first run of `plan` that has read its files to their ends.
fn checkpoint_of(world: &World, plan: &Plan) -> Manifest {
    let first =
        prepare(plan, Stored::default(), &StartOptions::default(), Purpose::Diff, &context()).unwrap().beginning;
    let mut manifest = manifest_of(plan);
    for (_, step) in plan.sources() {
        let file = if step.table == "events" { "events.csv" } else { "users.json" };
        let position = Some(fs::metadata(world.folder.path().join(file)).unwrap().len());
        let name = step.source.splits(&context()).unwrap().remove(0);
        let start = SplitStart { position, ..SplitStart::whole(&name) };
        manifest.sources.push(SourceState {
            table: step.table.clone(),
            input: step.source.input(),
            splits: vec![SplitState { number: 0, start, watermark: Watermark::NONE, idle: false }],
            reached: Watermark::NONE,
            earlier: Vec::new(),
        });
    }
    (manifest.sink_keys, manifest.recent_keys) = describe_sink_keys(plan, &first);
    manifest.lineages = first.backfill.lineages(plan, |step| step.name.clone());
    Manifest { fingerprint: first.fingerprint, targets: first.targets, ..manifest }
}

fn verdicts(old: &str, new: &str, circumstance: Circumstance) -> String {
    use Circumstance::*;
    let mut world = World::new();
    world.happen(&[(1, 1), (2, 9)]);
    world.change_users(&[(1, Some((1, 30)))]);
    let old = planned(&mut world, old);
    let mut stored = Stored::default();
    stored.checkpoint = Some(checkpoint_of(&world, &old));
    let mut new = planned(&mut world, new);
    if matches!(circumstance, InputGone | InputGoneFromNow | UpgradeWithoutInput) {
        // A checkpoint forgets the splits that their source no longer has.
        stored.checkpoint.as_mut().unwrap().sources[0].splits[0].number = 1;
    }
    stored.is_of_other_release = matches!(circumstance, Upgrade | UpgradeWithoutInput);
    new.choices.is_unedited = stored.is_of_other_release;

    let options = StartOptions {
        from_now: matches!(circumstance, FromNow | InputGoneFromNow),
        recompute: circumstance == Recompute,
        refill: (circumstance == Refill).then(|| "t".to_owned()).into_iter().collect(),
        ..StartOptions::default()
    };
    let start = prepare(&new, stored, &options, Purpose::Diff, &context()).unwrap();
    let lines = start.decision.table(&new);
    assert_eq!(start.refusal.is_some(), lines.iter().any(|line| line.starts_with("refuse")), "{:?}", start.refusal);
    lines.join("\n")
}

#[test]
fn each_step_has_its_verdict() {
    use Circumstance::*;
    let table = |query: &str| keyed("t", query);
    let appended = |query: &str| format!("INSERT INTO log {query};");
    let sums = table(SUMS);
    let random = table("SELECT user_id, sum(amount) FROM events WHERE random() < 0.5 GROUP BY user_id");
    let by_parity = table("SELECT user_id % 2, sum(amount) FROM events GROUP BY 1");
    let with_count = view("v", "SELECT user_id, sum(amount) AS spent, count(*) AS n FROM events GROUP BY user_id");
    let cases = [
        ("nothing changes", sums.clone(), sums.clone(), &[Plain, Refill, InputGone][..]),
        (
            "a filter is added",
            sums.clone(),
            table(LARGE_SUMS),
            &[Plain, FromNow, InputGone, InputGoneFromNow, Upgrade, UpgradeWithoutInput],
        ),
        ("the keys change", sums.clone(), by_parity, &[Plain, InputGone, Upgrade]),
        ("a sample is summed", sums.clone(), random, &[Plain, Recompute]),
        ("a view gains an aggregate", view("v", TOTALS), with_count, &[Plain, InputGone]),
        ("a view of the same state is added", sums.clone(), sums.clone() + &view("v", SUMS), &[Plain, InputGone]),
        ("a sink of other rows is added", sums.clone(), sums + &keyed("t2", LARGE_SUMS), &[Plain, InputGone]),
        ("appended windows change", appended(HOURS), appended(&HOURS.replace("sum", "max")), &[Plain]),
        (
            "a copy gets a filter",
            table("SELECT id, age FROM users"),
            table("SELECT id, age FROM users WHERE age > 9"),
            &[Plain],
        ),
    ];

    let mut found = String::new();
    for (edit, old, new, circumstances) in cases {
        for circumstance in circumstances {
            found += &format!("# {edit}: {circumstance:?}\n{}\n\n", verdicts(&old, &new, *circumstance));
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/state/backfill/verdicts.txt");
    if std::env::var_os("UPDATE_PLANS").is_some() {
        fs::write(path, &found).unwrap();
    }
    assert!(found == fs::read_to_string(path).unwrap(), "the verdicts are not those of {path}; they are\n{found}");
}
