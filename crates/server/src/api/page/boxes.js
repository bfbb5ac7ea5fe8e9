// Groups the steps of a plan into the boxes of the dataflow: one for each clause that the user wrote.

/** True for a step that prepares the rows for the next one: the first half of an aggregation, or the state of a join or a view. */
const prepares = ({ name, clause }) => /, partial( #\d+)?$/.test(name) || clause === "rows kept as state";

/**
 * Returns the boxes of `steps`, each as {id, inputs, kind, clause, relations, steps}, with the id of its last step.
 * An operator is in the box of its only reader if it prepares the rows for that, or has the same clause.
 */
export function boxesOf(steps) {
  const readers = (id) => steps.filter(({ inputs }) => inputs.includes(id));
  const belongsTo = (before, step) =>
    before.kind === "operator" &&
    readers(before.id).length === 1 &&
    (prepares(before) || before.clause === step.clause);
  const boxes = new Map();
  for (const step of steps) {
    const box = { ...step, inputs: [], steps: [] };
    for (const input of new Set(step.inputs)) {
      const before = boxes.get(input);
      if (before && belongsTo(before.steps.at(-1), step)) {
        boxes.delete(input);
        box.inputs.push(...before.inputs);
        box.steps.push(...before.steps);
      } else {
        box.inputs.push(input);
      }
    }
    box.steps.push(step);
    boxes.set(box.id, box);
  }
  return [...boxes.values()];
}

/** The rate and the progress of the last step of a box that has them, and the share of each worker's time in all of its steps. */
export function figuresOf({ steps }, samples) {
  const rates = steps.map(({ id }) => samples.step(id)).filter(({ busy }) => busy);
  const busy = rates[0]?.busy.map((_, worker) =>
    Math.min(
      rates.reduce((sum, { busy }) => sum + (busy[worker] ?? 0), 0),
      1,
    ),
  );
  const { epoch, watermark } = steps.findLast(({ epoch }) => epoch !== null) ?? {};
  return { rows: rates.at(-1)?.rows, busy, epoch, watermark };
}
