// Numbers and times as people read them. Sizes and durations agree with src/base/text.rs.

export const NO_VALUE = "–";
const DAY_MS = 86_400_000;

// One decimal below ten, unless that is zero.
const rounded = (value) => String(Number(value.toFixed(value < 10 ? 1 : 0)));

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

export const count = (number) => Math.round(number).toLocaleString("en-US");

export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

// A rate or a count in few characters, as in "0.4", "1,250" or "48.2K".
export function short(number) {
  if (number < 10) return rounded(number);
  if (number < 10_000) return count(number);
  return number.toLocaleString("en-US", { notation: "compact", maximumSignificantDigits: 3 });
}

// `share` is from 0 to 1, or null.
export const percent = (share) => (share === null ? NO_VALUE : `${Number((share * 100).toFixed(1))} %`);

export const hitRatio = ({ hits, misses }) => (hits + misses > 0 ? hits / (hits + misses) : null);

export function size(bytes) {
  const units = ["B", "KB", "MB", "GB", "TB"];
  let value = bytes;
  while (value >= 1023.5 && units.length > 1) {
    value /= 1024;
    units.shift();
  }
  return `${rounded(value)} ${units[0]}`;
}

export function duration(ms) {
  const seconds = ms / 1000;
  if (seconds < 1) return `${rounded(seconds * 1000)} ms`;
  if (seconds < 120) return `${rounded(seconds)} s`;
  if (seconds < 7200) return `${rounded(seconds / 60)} min`;
  return ms < 2 * DAY_MS ? `${rounded(seconds / 3600)} h` : `${Math.floor(ms / DAY_MS)} days`;
}

// The time since `sinceMs`, in whole seconds and at least one.
export const elapsed = (sinceMs, nowMs) => duration(Math.max(Math.round((nowMs - sinceMs) / 1000), 1) * 1000);

export const latency = (us) => (us < 1000 ? `${Math.round(us)} µs` : duration(us / 1000));

export const timeOfDay = (ms) => new Date(ms).toLocaleTimeString("en-GB");

// The time of day, or the date of a time that is more than a day ago.
export function timeOrDate(ms, nowMs) {
  return nowMs - ms < DAY_MS
    ? timeOfDay(ms)
    : new Date(ms).toLocaleDateString("en-GB", { day: "numeric", month: "short" });
}
