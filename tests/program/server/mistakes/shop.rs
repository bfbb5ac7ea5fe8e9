//! A shop's orders, the pipeline that reads them, and a recomputation of its results that shares no code with the engine.

use super::super::{broker_with, topic};
use crate::faults::job::{PARTITIONS, committed};
use crate::support::kafka::{create_topic_named, produce, producer};
use crate::support::postgres::{Server, sql, unique};
use highwater_broker::{Broker, Config};
use rand::RngExt;
use rand::seq::IteratorRandom;
use rand_pcg::Pcg64Mcg;
use rdkafka::producer::{BaseProducer, Producer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The customers up to this one pay. The next never does, so only a wrong query has results for that customer and its region.
const PAYING_CUSTOMERS: i64 = 6;
const REGIONS: [&str; 3] = ["north", "south", "west"];
const UNPAID_REGION: &str = "nowhere";
const ORDERS_PER_WINDOW: i64 = 10;
/// The broker of the input drops its oldest records beyond this size.
const RETENTION_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    Topics,
    /// The first orders are deleted before the first mistake, so no result can be computed from the beginning.
    ExpiredTopics,
    /// PostgreSQL's log, with updates and deletes.
    Changes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    LostFilter,
    WrongJoin,
    WrongKey,
    /// Amounts are in the wrong unit, so the database refuses the unusual order.
    RefusedRow,
    /// Amounts come from a text column, which has no number in the unusual order.
    FailingCast,
}

impl Mistake {
    pub const ALL: [Mistake; 5] =
        [Mistake::LostFilter, Mistake::WrongJoin, Mistake::WrongKey, Mistake::RefusedRow, Mistake::FailingCast];

    /// True if an unusual order fails the version.
    pub fn can_fail(self) -> bool {
        matches!(self, Mistake::RefusedRow | Mistake::FailingCast)
    }

    /// A part of the right definition, and the text that replaces it.
    fn edit(self) -> (&'static str, &'static str) {
        match self {
            Mistake::LostFilter => (" WHERE state = 'paid'", ""),
            Mistake::WrongJoin => ("c.id = p.customer", "c.id = p.customer + 1"),
            Mistake::WrongKey => ("SELECT id, customer, cents", "SELECT -id AS id, -customer AS customer, cents"),
            Mistake::RefusedRow => ("cents FROM orders WHERE", "cents * 1000 AS cents FROM orders WHERE"),
            Mistake::FailingCast => ("cents FROM orders WHERE", "CAST(coupon AS BIGINT) AS cents FROM orders WHERE"),
        }
    }

    /// True if `row` of a sink can only come from this mistake, and not from the right version when it lags behind.
    pub fn has_written(self, row: &str) -> bool {
        match self {
            Mistake::LostFilter => row.starts_with(&format!("totals {} ", PAYING_CUSTOMERS + 1)),
            Mistake::WrongJoin => row.starts_with(&format!("regions {UNPAID_REGION} ")),
            Mistake::WrongKey => row.starts_with("totals -"),
            Mistake::RefusedRow | Mistake::FailingCast => row.starts_with("payments ") && row.ends_with("000"),
        }
    }
}

struct Order {
    customer: i64,
    cents: i64,
    state: &'static str,
    coupon: &'static str,
}

fn region_of(customer: i64) -> &'static str {
    if customer > PAYING_CUSTOMERS { UNPAID_REGION } else { REGIONS[customer as usize % REGIONS.len()] }
}

pub struct Shop {
    pub input: Input,
    url: String,
    source_broker: Broker,
    sink_broker: Broker,
    producer: BaseProducer,
    orders: BTreeMap<i64, Order>,
    /// Orders are numbered from 1, and this is also the number of all that were ever placed.
    last_id: i64,
}

impl Shop {
    pub fn open(input: Input) -> Shop {
        let name = unique("shop");
        Server::shared().sql(&format!("CREATE DATABASE {name}"));
        let url = Server::shared().database(&name);
        sql(
            &url,
            "CREATE TABLE orders (id int8 PRIMARY KEY, customer int8, cents int8, state text, coupon text);
             CREATE TABLE customers (id int8 PRIMARY KEY, region text);
             CREATE TABLE placed (id int8 PRIMARY KEY);
             CREATE TABLE totals (customer int8 PRIMARY KEY, cents int8);
             CREATE TABLE payments (id int8 PRIMARY KEY, cents int8 CHECK (cents < 1000000000));
             CREATE TABLE ledger (id int8)",
        );

        let config = Config { listen: "127.0.0.1:0".into(), memory_limit: RETENTION_BYTES, ..Config::default() };
        let source_broker = Broker::start(config).unwrap();
        for name in ["orders", "customers"] {
            create_topic_named(&source_broker.address(), name, PARTITIONS);
        }
        let sink_broker = broker_with(&["regions", "archive", "windows"].map(|name| (name, PARTITIONS)));
        let producer = producer(&source_broker.address(), &[("linger.ms", "0")]);
        let shop = Shop { input, url, source_broker, sink_broker, producer, orders: BTreeMap::new(), last_id: 0 };

        for id in 1..=PAYING_CUSTOMERS + 1 {
            if input == Input::Changes {
                sql(&shop.url, &format!("INSERT INTO customers VALUES ({id}, '{}')", region_of(id)));
            } else {
                shop.send("customers", id, &json!({ "id": id, "region": region_of(id) }));
            }
        }
        shop
    }

    /// The queries of `archive`, `ledger` and `windows` are append-only, and the same in every version.
    pub fn definition(&self, mistake: Option<Mistake>) -> String {
        let table = |name: &str| {
            format!("'connector' = 'postgres', 'url' = '{}?sslmode=disable', 'table-name' = '{name}'", self.url)
        };
        let source = |name| topic(&self.source_broker.address(), name);
        let sink = |name| topic(&self.sink_broker.address(), name);
        let columns = "id BIGINT NOT NULL, customer BIGINT, cents BIGINT, state STRING, coupon STRING";
        let sources = if self.input == Input::Changes {
            format!(
                "CREATE TABLE orders ({columns}, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
                 CREATE TABLE customers (id BIGINT, region STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
                 CREATE TABLE placed (id BIGINT) WITH ({}, 'scan.changes' = 'inserts');",
                table("orders"),
                table("customers"),
                table("placed")
            )
        } else {
            format!(
                "CREATE TABLE orders ({columns}, ts AS to_timestamp_seconds(2 * id + 1), WATERMARK FOR ts AS ts) WITH ({});
                 CREATE TABLE customers (id BIGINT, region STRING) WITH ({});
                 CREATE VIEW placed AS SELECT id FROM orders;
                 CREATE TABLE windows (first_id BIGINT, ids BIGINT) WITH ({});
                 INSERT INTO windows SELECT min(id), sum(id) FROM tumble(orders, ts, INTERVAL '{}' SECOND) GROUP BY window_start;",
                source("orders"),
                source("customers"),
                sink("windows"),
                2 * ORDERS_PER_WINDOW
            )
        };
        let right = format!(
            "SET 'checkpoint_interval' = '300 ms'; SET 'tick' = '100 ms'; SET 'idle_timeout' = 'off'; SET 'unbounded_state' = 'true';
             {sources}
             CREATE VIEW paid AS SELECT id, customer, cents FROM orders WHERE state = 'paid';
             CREATE MATERIALIZED VIEW spent AS SELECT customer, sum(cents) AS cents FROM paid GROUP BY customer;
             CREATE MATERIALIZED VIEW by_region AS
               SELECT region, sum(cents) AS cents FROM paid p JOIN customers c ON c.id = p.customer GROUP BY region;
             CREATE TABLE totals (customer BIGINT, cents BIGINT, PRIMARY KEY (customer) NOT ENFORCED) WITH ({});
             CREATE TABLE payments (id BIGINT, cents BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
             CREATE TABLE regions (region STRING, cents BIGINT, PRIMARY KEY (region) NOT ENFORCED) WITH ({});
             CREATE TABLE ledger (id BIGINT) WITH ({});
             CREATE TABLE archive (id BIGINT) WITH ({});
             INSERT INTO totals SELECT * FROM spent;
             INSERT INTO payments SELECT id, cents FROM paid;
             INSERT INTO regions SELECT * FROM by_region;
             INSERT INTO ledger SELECT id FROM placed;
             INSERT INTO archive SELECT id FROM placed;",
            table("totals"),
            table("payments"),
            sink("regions"),
            table("ledger"),
            sink("archive")
        );
        let Some((old, new)) = mistake.map(Mistake::edit) else { return right };
        assert_eq!(right.matches(old).count(), 1, "{old}");
        right.replace(old, new)
    }

    /// Places an order for each customer and some more. In the database it also changes and deletes earlier ones.
    pub fn trade(&mut self, random: &mut Pcg64Mcg) {
        self.trade_with_padding(random, 0);
    }

    /// As [`Shop::trade`], with records that together fill half of the broker.
    pub fn trade_in_bulk(&mut self, random: &mut Pcg64Mcg) {
        self.trade_with_padding(random, RETENTION_BYTES / 2);
    }

    fn trade_with_padding(&mut self, random: &mut Pcg64Mcg, padding_bytes: usize) {
        let mut statements = String::new();
        for _ in 0..if self.input == Input::Changes { 4 } else { 0 } {
            let Some((&id, order)) = self.orders.iter_mut().choose(random) else { break };
            if random.random_bool(0.5) {
                order.customer = random.random_range(1..=PAYING_CUSTOMERS);
                order.state = if random.random_bool(0.5) { "paid" } else { "refunded" };
                let Order { customer, state, .. } = order;
                statements += &format!("UPDATE orders SET customer = {customer}, state = '{state}' WHERE id = {id};");
            } else {
                self.orders.remove(&id);
                statements += &format!("DELETE FROM orders WHERE id = {id};");
            }
        }

        let count = PAYING_CUSTOMERS + random.random_range(2..10);
        for number in 1..=count {
            let is_further = number > PAYING_CUSTOMERS + 1;
            let customer = if is_further { random.random_range(1..=PAYING_CUSTOMERS) } else { number };
            let is_paid = customer <= PAYING_CUSTOMERS && (!is_further || random.random_bool(0.5));
            let state = if is_paid { "paid" } else { "open" };
            let order = Order { customer, cents: random.random_range(1..1000), state, coupon: "7000" };
            statements += &self.place(order, padding_bytes / count as usize);
        }
        self.execute(&statements);
    }

    /// Places the order on which a version fails, if its mistake [can fail](Mistake::can_fail).
    pub fn place_unusual_order(&mut self) {
        let statements = self.place(Order { customer: 1, cents: 5_000_001, state: "paid", coupon: "none" }, 0);
        self.execute(&statements);
    }

    /// Deletes the unusual orders from the database, so that the next mistake does not fail before it has written.
    pub fn delete_unusual_orders(&mut self) {
        if self.input == Input::Changes {
            self.orders.retain(|_, order| order.coupon != "none");
            self.execute("DELETE FROM orders WHERE coupon = 'none'");
        }
    }

    /// Sends an order to its topic, or returns the statements that insert it.
    fn place(&mut self, order: Order, padding_bytes: usize) -> String {
        self.last_id += 1;
        let id = self.last_id;
        let Order { customer, cents, state, coupon } = order;
        self.orders.insert(id, order);
        if self.input == Input::Changes {
            return format!(
                "INSERT INTO orders VALUES ({id}, {customer}, {cents}, '{state}', '{coupon}'); INSERT INTO placed VALUES ({id});"
            );
        }
        let padding = "x".repeat(padding_bytes);
        let record = json!({ "id": id, "customer": customer, "cents": cents, "state": state, "coupon": coupon, "padding": padding });
        self.send("orders", id, &record);
        String::new()
    }

    fn send(&self, topic: &str, id: i64, record: &Value) {
        produce(&self.producer, topic, id as i32 % PARTITIONS, [(Some(record.to_string().as_bytes()), 0)]);
    }

    fn execute(&self, statements: &str) {
        if !statements.is_empty() {
            sql(&self.url, statements);
        }
    }

    /// True if every partition has lost its first order.
    pub fn has_expired(&self) -> bool {
        let first_offset = |partition| {
            self.producer.client().fetch_watermarks("orders", partition, Duration::from_secs(60)).unwrap().0
        };
        (0..PARTITIONS).all(|partition| first_offset(partition) > 0)
    }

    /// The rows that the right version makes of all input. Each begins with the name of its view or sink.
    pub fn recompute(&self) -> Vec<String> {
        let mut rows = Vec::new();
        let mut by_customer = BTreeMap::<i64, i64>::new();
        let mut by_region = BTreeMap::<&str, i64>::new();
        for (id, order) in self.orders.iter().filter(|(_, order)| order.state == "paid") {
            rows.push(format!("payments {id} {}", order.cents));
            *by_customer.entry(order.customer).or_default() += order.cents;
            *by_region.entry(region_of(order.customer)).or_default() += order.cents;
        }
        for (customer, cents) in by_customer {
            rows.extend(["spent", "totals"].map(|output| format!("{output} {customer} {cents}")));
        }
        for (region, cents) in by_region {
            rows.extend(["by_region", "regions"].map(|output| format!("{output} {region} {cents}")));
        }

        let ids = Vec::from_iter(1..=self.last_id);
        rows.extend(ids.iter().flat_map(|id| ["archive", "ledger"].map(|output| format!("{output} {id}"))));
        if self.input != Input::Changes {
            // The watermark is that of the partition whose newest order is the oldest.
            let open_window = (self.last_id - i64::from(PARTITIONS) + 1) / ORDERS_PER_WINDOW;
            let windows =
                ids.chunk_by(|a, b| a / ORDERS_PER_WINDOW == b / ORDERS_PER_WINDOW).take(open_window as usize);
            rows.extend(windows.map(|window| format!("windows {} {}", window[0], window.iter().sum::<i64>())));
        }
        rows
    }

    /// The rows that other clients find in the targets, in the form of [`Shop::recompute`].
    pub fn read_targets(&self) -> Vec<String> {
        let tables = sql(
            &self.url,
            "SELECT concat_ws(' ', 'totals', customer, cents) FROM totals
             UNION ALL SELECT concat_ws(' ', 'payments', id, cents) FROM payments
             UNION ALL SELECT concat_ws(' ', 'ledger', id) FROM ledger",
        );
        let mut rows = Vec::from_iter(tables.lines().map(str::to_owned));

        let records = |name| committed(&self.sink_broker.address(), name).into_iter();
        let parse = |value: String| value.parse::<Value>().unwrap();
        let newest_by_key = BTreeMap::from_iter(records("regions"));
        let regions = newest_by_key.into_values().filter(|value| !value.is_empty()).map(parse);
        rows.extend(regions.map(|row| format!("regions {} {}", row["region"].as_str().unwrap(), row["cents"])));
        rows.extend(records("archive").map(|(_, value)| format!("archive {}", parse(value)["id"])));
        let windows = records("windows").map(|(_, value)| parse(value));
        rows.extend(windows.map(|row| format!("windows {} {}", row["first_id"], row["ids"])));
        rows
    }
}
