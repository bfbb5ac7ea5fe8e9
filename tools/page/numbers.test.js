// The modules that compute and format figures.

import assert from "node:assert/strict";
import { test } from "node:test";
import { open } from "./harness.js";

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
});

test("the rate of a sink is that of its deliveries, and unknown if its process does not count them", async () => {
  const page = await open("#/");
  const rates = await page.evaluate(async () => {
    const { Samples } = await import("/page/samples.js");
    return [(second) => ({ delivered_rows: 10 * second }), () => null].map((delivery) => {
      const samples = new Samples();
      for (const second of [1, 2]) {
        const sink = { id: 0, kind: "sink", rows_in: 30 * second, busy: [0], delivery: delivery(second) };
        samples.add({ attempt: 1, at: new Date(1e12 + second * 1000).toISOString(), steps: [sink] });
      }
      return samples.deliveryRate;
    });
  });
  assert.deepEqual(rates, [10, null]);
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
});

test("a line of a chart ends at an unknown value, at missing points, and with its attempt", async () => {
  const page = await open("#/");
  const runs = await page.evaluate(async () => {
    const { runsOf } = await import("/page/chart.js");
    const points = [
      [0, 1, 1],
      [5, 1, 0],
      [10, 1, null],
      [15, 1, 3],
      [60, 1, 4],
      [65, 1, 5],
      [70, 2, 6],
    ];
    const runs = runsOf(
      points.map(([second, attempt, read]) => ({ ms: second * 1000, attempt, read })),
      "read",
      5,
    );
    return runs.map((run) => run.map(({ read }) => read));
  });
  assert.deepEqual(runs, [[1, 0], [3], [4, 5], [6]]);
});
