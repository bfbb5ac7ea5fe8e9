// The server's page in a real browser, by keyboard: `make page`.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { appendFileSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";

const program = resolve(process.env.HIGHWATER ?? "target/debug/highwater");
const folder = mkdtempSync(join(tmpdir(), "highwater-page-"));
const seen = { foreign: [], errors: [] };
let server, address, browser;

before(async () => {
  server = spawn(program, ["server", "--port", "0", "--dir", "state"], {
    cwd: folder,
    stdio: ["ignore", "ignore", "pipe"],
  });
  address = await new Promise((found, failed) => {
    let said = "";
    server.on("exit", () => failed(new Error(said)));
    server.stderr.on("data", (text) => {
      said += text;
      const address = said.match(/server at (http:\S+),/)?.[1];
      if (address) found(address);
    });
  });
  // root has no sandbox
  const args = process.getuid() === 0 ? ["--no-sandbox"] : [];
  browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium", args });
});

after(async () => {
  await browser?.close();
  server?.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 10, retryDelay: 200 });
});

async function open(hash, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, ...options });
  page.setDefaultTimeout(60_000);
  page.on("request", (request) => request.url().startsWith(address) || seen.foreign.push(request.url()));
  page.on("pageerror", (error) => seen.errors.push(error.message));
  page.on("console", (message) => {
    // the browser reports each request that a server refuses, or does not answer
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource"))
      seen.errors.push(message.text());
  });
  await page.goto(`${address}/${hash}`);
  return page;
}

/** Presses Tab until `target` has the focus, as people do who use no mouse. */
async function tabTo(page, target) {
  for (let presses = 0; presses < 60; presses++) {
    if (await target.evaluate((element) => element === document.activeElement)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`Tab does not reach ${target}`);
}

const DEFINITION = `-- <img src="/stolen" onerror="document.title = 'markup'">
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'fields.n.kind' = 'sequence');
CREATE TABLE shown (t STRING) WITH ('connector' = 'print');
INSERT INTO shown SELECT '<b>' || CAST(n AS STRING) || '</b>' FROM numbers;`;

test("a definition is written, mended, submitted, stopped and removed by keyboard", async () => {
  const page = await open("#/new");
  await tabTo(page, page.getByLabel("Name"));
  await page.keyboard.press("Control+A");
  await page.keyboard.type("words");
  const editor = page.getByLabel("Definition");
  await tabTo(page, editor);
  await page.keyboard.press("Control+A");
  await page.keyboard.insertText(DEFINITION.replace("FROM numbers", "FROM nubmers"));
  await page.keyboard.press("Control+Enter");
  await tabTo(page, page.getByRole("button", { name: "Line 4" }));
  await page.keyboard.press("Enter");
  assert.equal(await editor.evaluate((area) => area.value.slice(area.selectionStart, area.selectionEnd)), "nubmers");
  await page.keyboard.insertText("numbers");
  await page.keyboard.press("Control+Enter");

  await page.getByRole("heading", { name: "words" }).waitFor();
  await page.locator(".status.running").waitFor();
  await page.getByRole("log").getByText("<b>3</b>").waitFor();
  assert.equal(await page.locator("main :is(img, b)").count(), 0, "text became markup");

  await tabTo(page, page.getByRole("button", { name: "Stop words" }));
  await page.keyboard.press("Enter");
  await page.locator(".status.stopped").waitFor();
  await tabTo(page, page.getByRole("button", { name: "Remove words" }));
  await page.keyboard.press("Enter");
  await tabTo(page, page.getByRole("button", { name: "Remove", exact: true }));
  await page.keyboard.press("Enter");
  await page.getByText("There are none yet.").waitFor();
  await page.close();
});

test("a definition is previewed by keyboard, and nothing is submitted", async () => {
  const page = await open("#/new");
  await page.getByLabel("Definition").fill(DEFINITION.replace("'rows-per-second' = '10'", "'number-of-rows' = '4'"));
  await tabTo(page, page.getByRole("button", { name: "Preview" }));
  await page.keyboard.press("Enter");
  const preview = page.getByRole("region", { name: "Preview" });
  await preview.getByRole("cell", { name: "<b>3</b>" }).waitFor();
  await preview.getByText("Read 4 rows, wrote nothing.").waitFor();
  await page.getByLabel("Definition").fill(DEFINITION);
  await preview.getByText("before your last change").waitFor();
  assert.deepEqual(await (await fetch(`${address}/api/v1/pipelines`)).json(), []);
  await page.close();
});

test("late and refused rows are shown as text", async () => {
  const input = join(folder, "in.jsonl");
  appendFileSync(input, '{"n": 60000}\n<b>no JSON</b>\n');
  const definition = `CREATE TABLE t (n BIGINT, ts AS to_timestamp_millis(n), WATERMARK FOR ts AS ts) WITH (
    'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true', 'on_error' = 'skip');
    SELECT sum(n) FROM tumble(t, ts, INTERVAL '1' SECOND) GROUP BY window_start;`;
  const [url, headers] = [`${address}/api/v1/pipelines/drops`, { "Content-Type": "application/json" }];
  assert.ok((await fetch(url, { method: "PUT", headers, body: JSON.stringify({ definition }) })).ok);
  const page = await open("#/pipelines/drops");
  await page.getByRole("region", { name: "Refused rows" }).getByText("<b>no JSON</b>", { exact: true }).waitFor();
  await page.getByText("is over when the watermark reaches").waitFor();
  appendFileSync(input, '{"n": 7}\n');
  await page.getByRole("region", { name: "Late rows" }).getByText("n=7").waitFor();
  await page.close();
  assert.ok((await fetch(url, { method: "DELETE" })).ok);
});

test("a view is added, seen in a diff, submitted, and has the whole past", async () => {
  appendFileSync(join(folder, "orders.jsonl"), '{"who":"ann","n":100}\n{"who":"ann","n":5}\n{"who":"<b>bob</b>","n":7}\n');
  const definition = `SET 'checkpoint_interval' = '200 ms';
    CREATE TABLE orders (who STRING, n BIGINT) WITH ('connector' = 'file', 'path' = 'orders.jsonl', 'format' = 'json', 'scan.follow' = 'true');
    CREATE MATERIALIZED VIEW totals AS SELECT who, sum(n) AS spent FROM orders GROUP BY who;`;
  const [url, headers] = [`${address}/api/v1/pipelines/shop`, { "Content-Type": "application/json" }];
  assert.ok((await fetch(url, { method: "PUT", headers, body: JSON.stringify({ definition }) })).ok);
  const page = await open("#/pipelines/shop");
  const views = page.getByRole("region", { name: "Views" });
  await views.getByRole("cell", { name: "<b>bob</b>" }).waitFor();
  await page.getByRole("button", { name: "Restart shop" }).click();
  await page.getByRole("link", { name: "Change it" }).click();
  await page.getByRole("textbox", { name: "Definition" }).fill(`${definition} CREATE MATERIALIZED VIEW most AS SELECT max(spent) AS m FROM totals;`);
  await page.getByRole("button", { name: "Dry run" }).click();
  await page.getByRole("region", { name: "Dry run" }).getByText('gets its past from the state of step "sum by who"').first().waitFor();
  await page.getByRole("button", { name: "Diff" }).click();
  await page.getByRole("group", { name: "Examples of most" }).getByRole("cell", { name: "105" }).waitFor();
  await page.getByRole("button", { name: "Submit the new version" }).click();
  await views.getByRole("button", { name: "most" }).waitFor();
  await views.getByLabel("Query").fill("SELECT m + 9007199254740888 FROM most");
  await page.keyboard.press("Enter");
  await views.getByRole("cell", { name: "9007199254740993" }).waitFor();

  await page.getByRole("button", { name: "Savepoint… shop" }).click();
  await page.getByLabel("Name of the savepoint").fill("weekly");
  await page.keyboard.press("Enter");
  await page.getByText("weekly").waitFor();
  await page.getByRole("button", { name: "Drain… shop" }).click();
  await page.getByRole("button", { name: "Drain", exact: true }).click();
  await page.locator(".status.finished").waitFor();
  await page.close();
  assert.ok((await fetch(url, { method: "DELETE" })).ok);
});

test("a rate is that of one process, and of two samples that follow each other", async () => {
  const page = await open("#/");
  const rates = await page.evaluate(async () => {
    const { Samples } = await import("/page/samples.js");
    const samples = new Samples();
    const add = ([attempt, second, rows]) => {
      const source = { id: 0, kind: "source", rows_out: rows, busy: [second / 4], lag: null };
      samples.add({ attempt, at: new Date(1e12 + second * 1000).toISOString(), steps: [source] });
      return [samples.rate, samples.step(0).busy?.[0] ?? null, samples.lag];
    };
    const [first, second, third] = [1, 2, 3];
    return [
      [first, 0, 0],
      [first, 1, 100],
      [first, 2, 300],
      [second, 3, 10],
      [second, 4, 60],
      [second, 60, 900],
      [third, 61, null],
    ].map(add);
  });
  assert.deepEqual(
    rates.map(([rate]) => rate),
    [null, 100, 150, null, 50, null, null],
  );
  assert.deepEqual(
    rates.map(([, busy]) => busy),
    [null, 0.25, 0.25, null, 0.25, null, null],
  );
  assert.ok(rates.every(([, , lag]) => lag === null));
  await page.close();
});

test("numbers are short, and unknown ones a dash", async () => {
  const page = await open("#/");
  const shown = await page.evaluate(async () => {
    const { amount, bytes, duration } = await import("/page/format.js");
    return [
      [0, 0.44, 37, 9999, 9999.6, 51_260, 999_600, 1.2e9, null].map(amount),
      [512, 1.2e6].map(bytes),
      [0, 0.08, 4.2, 59.7, 200, 3600, 1_050_000, -3, null].map(duration),
    ].map((texts) => texts.join(", "));
  });
  assert.deepEqual(shown, [
    "0, 0.4, 37, 9999, 10.0 k, 51.3 k, 1.00 M, 1.20 G, –",
    "512 B, 1.20 MB",
    "0 ms, 80 ms, 4.2 s, 1 min, 3 min 20 s, 1 h, 12 d 3 h, -3 s, –",
  ]);
  await page.close();
});

test("pages fit a narrow window, in the colours of the system", async () => {
  for (const colorScheme of ["light", "dark"]) {
    for (const hash of ["#/", "#/new", "#/pipelines/nothing"]) {
      const page = await open(hash, { colorScheme, viewport: { width: 400, height: 700 } });
      await page.getByRole("heading", { level: 1 }).waitFor();
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${hash} is too wide`);
      const [red] = (await page.evaluate(() => getComputedStyle(document.body).backgroundColor)).match(/\d+/);
      assert.equal(red > 128, colorScheme === "light");
      await page.close();
    }
  }
});

test("without its server the page says so, and shows nothing old as new", async () => {
  const headers = { "Content-Type": "application/json" };
  const body = JSON.stringify({ definition: DEFINITION, file: "left.sql" });
  assert.ok((await fetch(`${address}/api/v1/pipelines`, { method: "POST", headers, body })).ok);
  const page = await open("#/");
  await page.locator(".status.running").waitFor();
  server.kill("SIGKILL");
  await page.getByRole("alert").getByText("The server has not answered").waitFor();
  assert.equal(await page.locator(".status").innerText(), "unknown");
  assert.ok(await page.getByRole("button", { name: "Stop left" }).isDisabled());
  await page.close();
});

test("nothing else was asked, and no error was reported", () => assert.deepEqual(seen, { foreign: [], errors: [] }));
