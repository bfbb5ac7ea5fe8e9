//! How records reach librdkafka: without copies, a request at a time, and in order.

use super::publish::{committed, job_name};
use super::sink_changes::numbered;
use super::*;
use arrow::array::{BinaryArray, Int32Array, new_null_array};
use arrow::buffer::Buffer;

/// Rows with `texts`, and the buffer that holds them.
fn rows(texts: &[String]) -> (Batch, Buffer) {
    let column = StringArray::from_iter_values(texts);
    let buffer = column.values().clone();
    (batch(vec![("line", Arc::new(column))]), buffer)
}

fn is_held(buffer: &Buffer) -> bool {
    buffer.strong_count() > 1
}

pub fn a_buffer_is_held_until_its_records_are_reported(bootstrap: &str) {
    let topic = create_topic(bootstrap, "lent", 1);
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &[])).unwrap();
    let texts = numbered(100, 100);
    // the shards share a producer, and only this one ever handles its reports
    let mut survivor = sink.open(0, 3, &context()).unwrap();
    let write_and_drop = |shard: usize| {
        let (rows, buffer) = rows(&texts);
        sink.open(shard, 3, &context()).unwrap().write(rows).unwrap();
        assert!(is_held(&buffer));
        buffer
    };
    let reported = write_and_drop(1);
    eventually("the reports release the buffer", || survivor.flush().unwrap() && !is_held(&reported));
    assert_eq!(committed(bootstrap, &topic, 0), texts);
    let unreported = write_and_drop(2);
    drop(survivor);
    assert!(!is_held(&unreported));
}

pub fn staging_copies_only_a_small_part_of_a_buffer(bootstrap: &str) {
    let topic = create_topic(bootstrap, "uncopied", 3);
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &[("key.fields", "line")])).unwrap();
    let mut stager = sink.staging().unwrap().stager(0, 1, &context()).unwrap();
    let (rows, buffer) = rows(&numbered(100, 100));
    let part = stager.stage(rows.slice(40, 10)).unwrap();
    let whole = stager.stage(rows).unwrap();
    assert_eq!(whole.column(2).as_binary::<i32>().value_data().as_ptr(), buffer.as_ptr());
    assert_eq!(part, whole.slice(40, 10));
    drop(whole);
    assert!(!is_held(&buffer));
}

pub fn a_partition_gets_one_request_at_a_time(bootstrap: &str) {
    let topic = create_topic(bootstrap, "paced", 1);
    let mut shard = KafkaSink::new(&lines(bootstrap, &topic, &[])).unwrap().open(0, 1, &context()).unwrap();
    let texts = numbered(600, 10_000);
    shard.write(rows(&texts).0).unwrap();
    let mut handed_over = vec![shard.take_bytes()];
    eventually("every row is acknowledged", || {
        let is_flushed = shard.flush().unwrap();
        handed_over.push(shard.take_bytes());
        is_flushed
    });
    assert!(handed_over.iter().all(|bytes| *bytes < 1_000_000), "{handed_over:?}");
    assert_eq!(handed_over.iter().sum::<u64>(), 6_000_000);
    assert!(committed(bootstrap, &topic, 0) == texts);
}

/// Every other batch has timestamps, so both of librdkafka's calls find the queue full in the middle of a run.
pub fn a_full_queue_keeps_the_order_of_a_transaction(bootstrap: &str) {
    let topic = create_topic(bootstrap, "full", 2);
    // a publisher ignores the linger, with which this would take far too long
    let options = [("properties.queue.buffering.max.messages", "7"), ("properties.linger.ms", "50000")];
    let sink = KafkaSink::new(&lines(bootstrap, &topic, &options)).unwrap();
    let staging = sink.staging().unwrap();
    let schema = staging.records();
    let mut texts = numbered(80, 4);
    texts[3].clear();
    let now_ms = context().clock.wall() / 1000;
    let mut buffers = Vec::new();
    let mut records = texts.chunks(20).enumerate().map(|(index, texts)| {
        let values = BinaryArray::from_iter_values(texts);
        buffers.push(values.values().clone());
        let null = |column: usize| new_null_array(schema.field(column).data_type(), 20);
        let partitions = Int32Array::from_iter_values((0..20).map(|row| row % 2));
        let times = Int64Array::from(vec![(index % 2 == 1).then_some(now_ms); 20]);
        let columns: Vec<ArrayRef> = vec![Arc::new(partitions), null(1), Arc::new(values), Arc::new(times), null(4)];
        Ok(Batch::try_new(Arc::clone(&schema), columns).unwrap())
    });
    let mut publisher = staging.publisher(&job_name(&topic), &context()).unwrap();
    publisher.publish(1, &mut records).unwrap();
    assert!(!buffers.iter().any(is_held));
    for partition in 0..2 {
        let expected: Vec<String> = texts.iter().skip(partition).step_by(2).cloned().collect();
        eventually("each record is there once, in order", || {
            committed(bootstrap, &topic, partition as i32) == expected
        });
    }
}
