# Counts the words of a file, and prints each count when all is read.
#
#   highwater run {file}
#   highwater run {file} --workers 2         # the same answer, on two threads

pipeline:
  name: {name}

# raw takes each line as it is. For JSON or CSV name the columns and say format: json or csv. The path may be a pattern such
# as 'logs/*.txt', or '-' for standard input.
sources:
  - name: lines
    connector: file
    columns:
      line: STRING
    options:
      path: {path}
      format: raw

steps:
  - name: words
    op: flat_map
    from: lines
    unnest: split_words(lower(line))
    as: word

  - name: by_word
    op: aggregate
    from: words
    key: [word]
    aggregates:
      n: count(*)

# emit: final is one answer, when the input has ended. Without it every change of a count is printed.
sinks:
  - name: counts
    from: by_word
    connector: print
    columns:
      word: STRING
      n: BIGINT
    emit: final
