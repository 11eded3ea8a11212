// What the page knows of the control plane: the records of miniraft/learn/lab/state.py, and questions about them.

/** @import { History } from "/history.js" */

/** @typedef {{state: string, role: string, pid: number | null, restarts: number}} Component */
/** @typedef {{identity: string, acquiredMs: number, renewedMs: number, durationMs: number, node: string}} Lease */

/**
 * @typedef {object} PlaneNode
 * @property {string} name
 * @property {string} url of its API server
 * @property {string} member the etcd member on it, or ""
 * @property {Record<string, Component>} components
 * @property {boolean} inRotation whether the load balancer sends it new connections
 * @property {number} requests
 * @property {string} lastRequest
 */

/**
 * @typedef {object} Plane
 * @property {"stacked" | "external"} topology
 * @property {boolean} hasStarted
 * @property {string} url of the load balancer
 * @property {string} balancerProgram
 * @property {Component} balancer
 * @property {string} statisticsUrl
 * @property {PlaneNode[]} nodes
 */

export const ELECTED = ["controller-manager", "scheduler"];

/** @type {(history: History, time?: number) => Plane | null} */
export const planeAt = (history, time = Infinity) => history.latest("kubernetes", time);

/** @type {(history: History, time?: number) => Record<string, Lease | undefined>} */
export const leasesAt = (history, time = Infinity) => history.latest("leases", time)?.leases ?? {};

/** @type {(node: PlaneNode) => boolean} */
export const isReady = (node) => node.components.apiserver.role === "ready";

/** @type {(plane: Plane, kind: string) => PlaneNode | undefined} */
export const active = (plane, kind) => plane.nodes.find((node) => node.components[kind].role === "active");

/** @type {(component: Component) => boolean} */
export const isEnded = ({ state }) => state === "killed" || state === "stopped";

/**
 * Whether everything runs, every API server is used, and both leases are held.
 * @param {Plane} plane
 */
export function isWhole(plane) {
  const runs = (/** @type {PlaneNode} */ node) =>
    Object.values(node.components).every((one) => one.state === "running");
  return (
    plane.hasStarted &&
    plane.nodes.every((node) => runs(node) && isReady(node) && node.inRotation) &&
    ELECTED.every((kind) => active(plane, kind))
  );
}
