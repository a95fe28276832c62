// @ts-check
// Renders log lines, for the list of reconciles and for a Service's timeline.

import { h, number } from "./dom.js";
import { showInDrawer, tree } from "./explain.js";

/** @typedef {{ n: number, at: number, level: string, fields: Record<string, string | number | undefined>, hides?: number[] }} Line */

/** The fields that the details of a line show first. */
const MAIN_FIELDS = ["message", "decision", "trigger", "namespace", "service", "object", "controller"];
/** The fields that name endpoints. */
const ENDPOINT_FIELDS = ["left", "unready", "joined", "waiting"];

/** Times are in UTC, like those of `logs` and `explain`. @type {Intl.DateTimeFormatOptions} */
const TIME = { hour: "2-digit", minute: "2-digit", second: "2-digit", timeZone: "UTC" };
export const clock = new Intl.DateTimeFormat("en-GB", TIME);
export const preciseClock = new Intl.DateTimeFormat("en-GB", { ...TIME, fractionalSecondDigits: 3 });
export const calendar = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", timeZone: "UTC" });

/** A time, with its date unless that is today. @param {number} at */
export function describeTime(at) {
  const date = calendar.format(at);
  return date === calendar.format(Date.now()) ? clock.format(at) : `${date} ${clock.format(at)}`;
}

/** Leaves out the writes of Endpoints that the server has marked as repeats. @param {Line[]} lines */
export function withoutRepeats(lines) {
  const hidden = new Set(lines.flatMap((line) => line.hides ?? []));
  return lines.filter((line) => !hidden.has(line.n));
}

/** Opens all fields of a line in the drawer. @param {Line} line */
export function showLine(line) {
  const main = Object.fromEntries(MAIN_FIELDS.filter((key) => key in line.fields).map((key) => [key, null]));
  const fields = tree({ time: new Date(line.at).toISOString(), level: line.level, ...main, ...line.fields });
  showInDrawer(`Line ${number(line.n)}`, h("section", { "aria-label": "Selected line" }, fields));
}

/** A line's time, as a button that opens all its fields. @param {Line} line */
export function timeButton(line) {
  const time = preciseClock.format(line.at);
  const properties = { "aria-label": `Details of the line at ${time} UTC`, dataset: { key: `line ${line.n}` } };
  return h("button", { ...properties, type: "button", class: "link mono", onclick: () => showLine(line) }, time);
}

/** A line's message and decision. @param {Line} line */
export function decisionOf({ level, fields }) {
  const text = [fields.message, fields.decision ?? fields.policy].filter(Boolean).join(": ");
  return [level !== "INFO" && h("span", { class: "problem" }, `${level} `), text];
}

/** A line with its time, decision, trigger, and the endpoints that it names. @param {Line} line */
export function lineItem(line) {
  const { fields } = line;
  const details = [...ENDPOINT_FIELDS, "why", "error"]
    .filter((key) => fields[key])
    .map((key) => h("p", { class: "line-detail" }, h("strong", null, `${key} `), fields[key]));
  return h(
    "li",
    null,
    timeButton(line),
    h("div", null, h("p", null, decisionOf(line)), details),
    h("p", { class: "line-detail" }, fields.trigger && `because: ${fields.trigger}`),
  );
}
