# Counts the words of a topic, and prints each count whenever it changes.
#
#   highwater run {file}                     # until Ctrl-C
#
# It runs as it is: embedded is a broker for development that lives inside the run, and example fills the topic. For your own
# topic: `highwater init NAME.yaml --kafka HOST:PORT --topic TOPIC`.

pipeline:
  name: {name}

# raw takes each record as it is. For JSON or CSV name the columns and say format: json or csv.
sources:
  - name: messages
    connector: kafka
    columns:
      message: STRING
    options:
      topic: {topic}
      properties.bootstrap.servers: embedded
      format: raw

  # A hundred messages of made-up words. Away with it, and with the sink that it goes to, once somebody else writes the topic.
  - name: example
    connector: datagen
    columns:
      message: STRING
    options:
      rows-per-second: 20
      number-of-rows: 100
      fields.message.kind: words
      fields.message.vocabulary: 12

steps:
  - name: words
    op: flat_map
    from: messages
    unnest: split_words(lower(message))
    as: word

  - name: by_word
    op: aggregate
    from: words
    key: [word]
    aggregates:
      n: count(*)

# The newest line of a word is its count: +I is a new word, -U and +U are a count that changes. With connector: kafka and
# primary_key: [word] a topic has the newest count of each word.
sinks:
  - name: counts
    from: by_word
    connector: print
    columns:
      word: STRING
      n: BIGINT

  - name: topic
    from: example
    connector: kafka
    columns:
      message: STRING
    options:
      topic: {topic}
      properties.bootstrap.servers: embedded
      format: raw
