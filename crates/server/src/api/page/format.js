// Numbers, durations and times as people read them. What is not known is null or undefined, and shown as a dash.

export const UNKNOWN = "–";

const known = (value, text) => (value === null || value === undefined || Number.isNaN(value) ? UNKNOWN : text(value));

/** A number with three digits and a unit of thousands: 0.4, 37, 4812, 51.3 k, 1.20 M. */
const scaled = (number, unit = "") => {
  if (Math.abs(number) < 10) return `${Number(number.toFixed(1))}${unit && ` ${unit}`}`;
  if (Math.abs(number) < 9999.5) return `${Math.round(number)}${unit && ` ${unit}`}`;
  const power = Math.min(Math.floor(Math.log10(Math.abs(number) * 1.0005) / 3), 5);
  return `${(number / 1000 ** power).toPrecision(3)} ${" kMGTP"[power]}${unit}`;
};

export const amount = (number) => known(number, (number) => scaled(number));
export const bytes = (number) => known(number, (number) => scaled(number, "B"));
export const share = (part) => known(part, (part) => `${Math.round(part * 100)} %`);

const UNITS = [
  ["d", 86400],
  ["h", 3600],
  ["min", 60],
  ["s", 1],
];

/** A duration in its two largest units: 80 ms, 4.2 s, 3 min 20 s, 12 d 3 h. */
export const duration = (seconds) =>
  known(seconds, (seconds) => {
    if (seconds < 0) return `-${duration(-seconds)}`;
    if (seconds < 0.9995) return `${Math.round(seconds * 1000)} ms`;
    if (seconds < 9.95) return `${Number(seconds.toFixed(1))} s`;
    const whole = Math.round(seconds);
    const at = UNITS.findIndex(([, size]) => whole >= size);
    const [[unit, size], next] = [UNITS[at], UNITS[at + 1]];
    const rest = next && Math.floor((whole % size) / next[1]);
    return `${Math.floor(whole / size)} ${unit}${rest ? ` ${rest} ${next[0]}` : ""}`;
  });

/** The clock time of an RFC 3339 text in UTC, after its date if that is not today. */
export const time = (text) =>
  known(text, (text) => {
    const [day, clock = ""] = text.replace(/(\.\d+)?Z$/, "").split("T");
    return day === new Date().toISOString().slice(0, 10) ? clock : `${day} ${clock}`;
  });

/** Seconds from one RFC 3339 text to another; null if one of them is not known. */
export const secondsBetween = (from, to) => (from && to ? (Date.parse(to) - Date.parse(from)) / 1000 : null);

/** "1 row", "2 rows". */
export const counted = (number, noun) => `${amount(number)} ${noun}${number === 1 ? "" : "s"}`;
