//! The job in pipelines/shop.sql, which is written as for Flink, over the development broker: its results beside those of loops over its
//! input.

use crate::support::kafka::{create_topic_named, produce_texts};
use crate::support::pipeline::{Shape, run_with};
use arrow::array::AsArray;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater_broker::{Broker, Config};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

const GOODS: [&str; 5] = ["bread", "cheese", "figs", "tea", "wine"];

/// An order: its time in seconds after noon, and the index, quantity and price in cents of what was bought.
struct Order {
    id: i64,
    customer: i64,
    seconds: i64,
    items: Vec<(usize, i64, i64)>,
}

impl Order {
    fn new(id: i64) -> Self {
        let item =
            |n: i64| ((id * 3 + n * n) as usize % GOODS.len(), (id * 5 + n) % 4 + 1, (id * 37 + n * 11) % 900 + 100);
        // up to four seconds late
        Order { id, customer: id * 7 % 23, seconds: id * 3 - id % 3 * 2, items: (0..id % 4).map(item).collect() }
    }

    fn record(&self) -> String {
        let items = self.items.iter().map(|(good, quantity, cents)| {
            let (sku, price) = (GOODS[*good], format!("{}.{:02}", cents / 100, cents % 100));
            format!("{{\"sku\": \"{sku}\", \"quantity\": {quantity}, \"price\": {price}}}")
        });
        let (id, customer, time) = (self.id, self.customer, at(self.seconds));
        let items = items.collect::<Vec<_>>().join(", ");
        format!("{{\"order_id\": {id}, \"customer_id\": {customer}, \"order_time\": \"{time}\", \"items\": [{items}]}}")
    }
}

fn at(seconds: i64) -> String {
    format!("2026-01-01 12:{:02}:{:02}", seconds / 60, seconds % 60)
}

/// Changes of customers as Debezium writes them, and the countries that they leave.
fn customers() -> (Vec<String>, BTreeMap<i64, &'static str>) {
    let row = |id: i64, country: &str| format!("{{\"id\": {id}, \"name\": \"c{id}\", \"country\": \"{country}\"}}");
    let (mut changes, mut countries) = (Vec::new(), BTreeMap::new());
    for id in 0..20 {
        let country = ["DE", "FR", "IT"][id as usize % 3];
        changes.push(format!("{{\"before\": null, \"after\": {}, \"op\": \"c\"}}", row(id, country)));
        countries.insert(id, country);
    }
    for id in [3, 8, 13] {
        let before = row(id, countries[&id]);
        changes.push(format!("{{\"before\": {before}, \"after\": {}, \"op\": \"u\"}}", row(id, "ES")));
        countries.insert(id, "ES");
    }
    changes.push(format!("{{\"before\": {}, \"after\": null, \"op\": \"d\"}}", row(5, countries[&5])));
    countries.remove(&5);
    (changes, countries)
}

/// The records of a topic with one partition, in order.
fn records(address: &str, topic: &str) -> Vec<Value> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let text = format!(
        "CREATE TABLE t (line STRING) WITH ('connector' = 'kafka', 'topic' = '{topic}', 'format' = 'raw', \
         'properties.bootstrap.servers' = '{address}', 'scan.bounded.mode' = 'latest-offset'); \
         CREATE TABLE out (line STRING) WITH ('connector' = 'memory'); INSERT INTO out SELECT line FROM t;"
    );
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    let mut records = Vec::new();
    for batch in sink.batches() {
        let lines = batch.column(0).as_string::<i32>();
        records.extend(lines.iter().flatten().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    }
    records
}

fn text(record: &Value, field: &str) -> String {
    record[field].as_str().unwrap_or_else(|| panic!("{field} of {record}")).to_owned()
}

fn cents(record: &Value) -> i64 {
    (record["revenue"].as_f64().unwrap_or_else(|| panic!("revenue of {record}")) * 100.0).round() as i64
}

#[test]
fn a_job_of_flink_runs_as_it_is() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let address = broker.address().to_string();
    for (topic, partitions) in [
        ("orders", 2),
        ("shop.public.customers", 1),
        ("revenue_per_minute", 1),
        ("best_sellers", 1),
        ("revenue_by_country", 1),
    ] {
        create_topic_named(&address, topic, partitions);
    }
    let orders: Vec<Order> = (0..300).map(Order::new).collect();
    for partition in 0..2 {
        let own = orders.iter().filter(|order| order.id % 2 == i64::from(partition));
        // every seventh order comes twice
        let records: Vec<String> =
            own.flat_map(|order| vec![order.record(); if order.id % 7 == 0 { 2 } else { 1 }]).collect();
        produce_texts(&address, "orders", partition, &records.iter().map(String::as_str).collect::<Vec<_>>());
    }
    let (changes, countries) = customers();
    produce_texts(&address, "shop.public.customers", 0, &changes.iter().map(String::as_str).collect::<Vec<_>>());

    let job = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("pipelines/shop.sql")).unwrap();
    // what is there is read to its end
    let job = job.replace("localhost:9092", &address);
    let job = job.replace("'earliest-offset'", "'earliest-offset', 'scan.bounded.mode' = 'latest-offset'");
    run_with(&job, &Builtin::default(), Shape::Threads(2)).1.unwrap();

    let mut minutes: BTreeMap<String, (i64, i64)> = BTreeMap::new();
    let mut sold: BTreeMap<String, BTreeMap<&str, i64>> = BTreeMap::new();
    let mut by_country: BTreeMap<String, (BTreeSet<i64>, i64)> = BTreeMap::new();
    for order in orders.iter().filter(|order| !order.items.is_empty()) {
        let sum: i64 = order.items.iter().map(|(_, quantity, cents)| quantity * cents).sum();
        let minute = minutes.entry(at(order.seconds / 60 * 60)).or_default();
        *minute = (minute.0 + 1, minute.1 + sum);
        let goods = sold.entry(at(order.seconds / 300 * 300)).or_default();
        order.items.iter().for_each(|(good, quantity, _)| *goods.entry(GOODS[*good]).or_default() += quantity);
        if let Some(country) = countries.get(&order.customer) {
            let country = by_country.entry((*country).to_owned()).or_default();
            country.0.insert(order.customer);
            country.1 += sum;
        }
    }
    let best = sold.into_iter().flat_map(|(start, goods)| {
        let mut goods: Vec<(i64, &str)> = goods.into_iter().map(|(good, sold)| (-sold, good)).collect();
        goods.sort_unstable();
        let best = goods.into_iter().take(3).zip(1..);
        best.map(move |((sold, good), place)| (start.clone(), place, good.to_owned(), -sold)).collect::<Vec<_>>()
    });
    let best: Vec<(String, i64, String, i64)> = best.collect();
    let by_country: BTreeMap<String, (i64, i64)> =
        by_country.into_iter().map(|(country, (customers, sum))| (country, (customers.len() as i64, sum))).collect();

    // the newest record of a key counts
    let given = records(&address, "revenue_per_minute").into_iter();
    let given =
        given.map(|record| (text(&record, "window_start"), (record["orders"].as_i64().unwrap(), cents(&record))));
    assert_eq!(given.collect::<BTreeMap<_, _>>(), minutes);
    let given = records(&address, "best_sellers").into_iter();
    let given = given.map(|record| {
        let [place, sold] = ["place", "sold"].map(|field| record[field].as_i64().unwrap());
        (text(&record, "window_start"), place, text(&record, "sku"), sold)
    });
    let mut given: Vec<_> = given.collect();
    given.sort();
    assert_eq!(given, best);
    let given = records(&address, "revenue_by_country").into_iter();
    let given = given.map(|record| (text(&record, "country"), (record["customers"].as_i64().unwrap(), cents(&record))));
    assert_eq!(given.collect::<BTreeMap<_, _>>(), by_country);
    assert!(minutes.len() > 10 && best.len() > 6 && by_country.len() == 4, "the input covers little");
}
