// Finds the tables, views and columns that a text of SQL declares. The text is being typed, so it is scanned and not parsed.

const LEXEME = /--.*|\/\*[\s\S]*?(?:\*\/|$)|'(?:[^'\n]|'')*'?|"(?:[^"\n]|"")*"?|`[^`\n]*`?|[\p{L}\p{N}_]+|\S/gu;

/** Words that begin an entry of a table's list of columns that is no column. */
const CONSTRAINTS = ["PRIMARY", "WATERMARK", "CONSTRAINT", "UNIQUE", "PERIOD"];

/** The words, strings, comments and signs of `text`, each with its `start`, its `end`, and its text in capitals as `word`. */
export const lexemesOf = (text) =>
  [...text.matchAll(LEXEME)].map(({ 0: text, index }) => ({
    text,
    word: text.toUpperCase(),
    start: index,
    end: index + text.length,
  }));

export const isComment = ({ text }) => /^(--|\/\*)/.test(text);
export const isName = (lexeme) => /^[\p{L}_"`]/u.test(lexeme?.text ?? "");

/** A name or a string without its quotes. */
export const unquoted = (text) => text.replace(/^["'`]|["'`]$/g, "");

/** The lexemes of each statement, without comments and semicolons. */
export function statementsOf(lexemes) {
  const statements = [[]];
  for (const lexeme of lexemes.filter((lexeme) => !isComment(lexeme))) {
    if (lexeme.text === ";") statements.push([]);
    else statements.at(-1).push(lexeme);
  }
  return statements;
}

/** The entries of the list with commas at the start of `lexemes`, up to FROM or a closing bracket. `brackets` are the pairs that nest. */
function entriesOf(lexemes, brackets) {
  const entries = [[]];
  let depth = 0;
  for (const lexeme of lexemes) {
    if (depth === 0 && [")", "FROM"].includes(lexeme.word)) break;
    if (brackets.some(([open]) => open === lexeme.text)) depth++;
    if (depth > 0 && brackets.some(([, close]) => close === lexeme.text)) depth--;
    if (depth === 0 && lexeme.text === ",") entries.push([]);
    else entries.at(-1).push(lexeme);
  }
  return entries.filter((entry) => entry.length > 0);
}

/** The `relations` that a statement names, each with the `alias` that it has there, if any. */
export function mentioned(statement, relations) {
  return statement.flatMap(({ text }, at) => {
    const relation = relations.find(({ name }) => sameName(name, text));
    const next = statement[statement[at + 1]?.word === "AS" ? at + 2 : at + 1];
    return relation ? [{ ...relation, alias: isName(next) ? next.text : null }] : [];
  });
}

export const sameName = (a, b) => unquoted(a).toLowerCase() === unquoted(b).toLowerCase();

function columnsOfQuery(lexemes, relations) {
  const entries = entriesOf(lexemes.slice(lexemes.findIndex(({ word }) => word === "SELECT") + 1), ["()", "[]"]);
  return entries.flatMap((entry) => {
    const last = entry.at(-1);
    if (last.text === "*") return mentioned(lexemes, relations).flatMap(({ columns }) => columns);
    return isName(last) && last.word !== "END" ? [{ name: last.text }] : [];
  });
}

const columnsOfList = (lexemes) =>
  entriesOf(lexemes, ["()", "<>"])
    .filter(([name]) => isName(name) && !CONSTRAINTS.includes(name.word))
    .map(([name, type]) => ({ name: name.text, type: type?.word === "AS" ? undefined : type?.word }));

/** The tables and views of `statements`, as {name, kind, columns}. Names are as they are written, with their quotes. */
export function relationsOf(statements) {
  const relations = [];
  for (const statement of statements.filter(([first]) => first?.word === "CREATE")) {
    const kind = statement.slice(0, 5).findIndex(({ word }) => word === "TABLE" || word === "VIEW");
    const [name, ...rest] = statement.slice(statement[kind + 1]?.word === "IF" ? kind + 4 : kind + 1);
    if (kind < 0 || !isName(name)) continue;
    const isQuery = rest.some(({ word }) => word === "SELECT");
    const columns =
      rest[0]?.text === "(" ? columnsOfList(rest.slice(1)) : isQuery ? columnsOfQuery(rest, relations) : [];
    relations.push({ name: name.text, kind: statement[kind].word.toLowerCase(), columns });
  }
  return relations;
}
