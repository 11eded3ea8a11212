// The panels that open when they are wanted, and what the browser remembers between visits.

/** @import { Cluster } from "./types.js" */
/** @typedef {"localStorage" | "sessionStorage"} Store */

const PANELS = ["logs", "timeline", "members", "events"];

/** @type {(name: string, store?: Store) => string | null} */
export function recall(name, store = "localStorage") {
  try {
    return window[store].getItem(`miniraft ${name}`);
  } catch {
    return null; // the user has forbidden storage
  }
}

/** @type {(name: string, value: string, store?: Store) => void} */
export function remember(name, value, store = "localStorage") {
  try {
    window[store].setItem(`miniraft ${name}`, value);
  } catch {
    // The page works without.
  }
}

/**
 * Another cluster may be served at the same address later.
 * @type {(cluster: Cluster) => string}
 */
const progressName = (cluster) => `lesson ${cluster.source} ${cluster.arguments}`;

/**
 * Returns how far this tab had come in a lesson before it was reloaded.
 * @type {(cluster: Cluster) => string | null}
 */
export const recallProgress = (cluster) => recall(progressName(cluster), "sessionStorage");

/** @type {(cluster: Cluster, progress: string) => void} */
export function rememberProgress(cluster, progress) {
  // The playground's cluster does not outlive a reload.
  if (cluster.source !== "playground") remember(progressName(cluster), progress, "sessionStorage");
}

/** @type {(name: string) => HTMLDetailsElement} */
const panel = (name) => /** @type {HTMLDetailsElement} */ (document.querySelector(`details.panel.${name}`));

/** @type {(name: string) => boolean} */
export const isOpen = (name) => panel(name).open;

/**
 * Opens the panel that a step speaks of, and closes that of the step before unless the user keeps it open.
 * @param {string} [wanted]
 */
export function showPanel(wanted) {
  for (const name of PANELS) {
    const details = panel(name);
    if (name === wanted || details.matches(".needed")) details.open = name === wanted || recall(name) === "open";
    details.classList.toggle("needed", name === wanted);
  }
}

/**
 * Opens the panels that the user left open; after a reload, all that was open, also what a step has opened.
 * @param {() => void} changed
 */
export function restorePanels(changed) {
  for (const name of PANELS) {
    const details = panel(name);
    details.open = recall(name) === "open";
    details.addEventListener("toggle", changed);
    details.firstElementChild?.addEventListener("click", () => remember(name, details.open ? "closed" : "open"));
  }
  for (const details of document.querySelectorAll("details")) {
    const name = `open ${details.querySelector("summary")?.textContent}`;
    const kept = recall(name, "sessionStorage");
    if (kept) details.open = kept === "true";
    details.addEventListener("toggle", () => remember(name, String(details.open), "sessionStorage"));
  }
}
