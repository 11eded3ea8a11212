// The control plane's scenarios, in the form of the page's own.

import { active, ELECTED, isEnded, isReady, isWhole, leasesAt, planeAt } from "./plane.js";

/** @import { Action, Known, Scenario, Step } from "/types.js" */
/** @import { Plane } from "./plane.js" */
/** @typedef {NonNullable<Step["seen"]>} Seen */

const MANAGER = "controller-manager";
const NAME = "scenario"; // of the Deployment
const KEY = `/registry/deployments/default/${NAME}`;
const TWO_NODES = ["node1", "node2"];

/** @type {(command: string, member: string) => Action} */
const order = (command, member) => ({
  post: "/member",
  body: { command, member },
  line: `miniraft cluster ${command} ${member}`,
});
/** @type {(command: "kill" | "restart", node: string) => Action} */
const orderNode = (command, node) => ({
  ...order(command, node),
  hasEffect: (known) =>
    plane(known).nodes.some(
      ({ name, components }) => name === node && isEnded(components[MANAGER]) === (command === "kill"),
    ),
});
/** @type {(line: string, node?: {name: string, url: string}) => Action} */
const kubectl = (line, node) => ({
  post: "/kubernetes/kubectl",
  body: { line, node: node?.name ?? "" },
  line: `kubectl ${line}${node ? ` --server ${node.url}` : ""}`,
});
/** @type {(revision: string) => Action} */
const readKey = (revision) => ({
  post: "/kubernetes/key",
  body: { deployment: NAME, revision },
  line: `etcdctl-py get ${KEY}${revision ? ` --rev ${revision} -w fields` : ""}`,
});
const REMOVE = kubectl(`delete deployment ${NAME} --ignore-not-found --cascade=foreground`);
const CREATE = kubectl(`create deployment ${NAME} --image=nginx`);
/** @type {(count: number) => Action[]} */
const listPods = (count) => [
  kubectl(`wait deployment ${NAME} --for=jsonpath={.status.replicas}=${count}`),
  kubectl(`get pods -l app=${NAME}`),
];
const REPAIR = [order("restart", "control-plane")];

// The steps are worded before the first record has arrived, too.
/** @type {(known: Known) => Plane} */
const plane = ({ history }) => planeAt(history) ?? /** @type {any} */ ({ nodes: [] });
/** @type {(known: Known) => string} */
const activeNode = (known) => active(plane(known), MANAGER)?.name ?? "active";
/** @type {(known: Known) => string} the node that was killed, or is going to be */
const victim = (known) =>
  plane(known).nodes.find((node) => isEnded(node.components[MANAGER]))?.name ?? activeNode(known);
/** @type {(known: Known) => string} */
const output = ({ answer }) => answer?.message ?? "";
/** @type {(known: Known) => number} */
const pods = (known) => output(known).match(/ Pending /g)?.length ?? 0;

/** @type {Seen} */
const succeeded = (_moment, known) => known.answer?.ok && output(known);
/** @type {Seen} */
const failed = (_moment, known) =>
  known.answer && !known.answer.ok && `kubectl says: ${output(known).split("\n").at(-1)}`;
/** @type {Seen} */
const whole = (moment, known) =>
  isWhole(plane(known)) &&
  moment.alive === moment.total &&
  `all API servers are ready, and ${activeNode(known)} is active`;

/** @type {Pick<Scenario, "ready" | "repair">} */
const NEEDS_WHOLE = {
  ready(_moment, history) {
    const now = planeAt(history);
    return now && isWhole(now) ? "" : "This needs every component to run, and both leases to be held.";
  },
  repair: REPAIR,
};

/** @type {Seen} */
function takenOver(_moment, known) {
  const lease = leasesAt(known.history)[MANAGER];
  const before = lease && leasesAt(known.history, lease.acquiredMs)[MANAGER];
  if (!lease?.node || !before || lease.acquiredMs < known.begun || lease.node === victim(known)) return false;
  const seconds = ((lease.acquiredMs - before.renewedMs) / 1000).toFixed(1);
  return `${lease.node} took over ${seconds}\u00a0s after the last renewal; the lease lasts ${before.durationMs / 1000}\u00a0s`;
}

/** @type {Scenario} */
const nodeDies = {
  title: "Kubernetes: a node dies",
  needs: 3,
  about: "All API servers work at once, but only one controller-manager does. What happens when its node fails?",
  ...NEEDS_WHOLE,
  steps: [
    {
      say: () => "Create a Deployment with one pod.",
      run: () => [REMOVE, CREATE],
      expect: "It is created.",
      again: true,
      seen: succeeded,
    },
    {
      say: (known) => `Kill ${activeNode(known)}, the node of the active controller-manager.`,
      run: (known) => [orderNode("kill", activeNode(known))],
      expect: "The load balancer stops using the node. Its lease is no longer renewed, and runs down.",
      seen: (_moment, known) =>
        plane(known).nodes.some((node) => node.name === victim(known) && !node.inRotation) &&
        `the load balancer no longer uses ${victim(known)}`,
    },
    {
      say: () => "Scale the Deployment to three pods.",
      run: () => [kubectl(`scale deployment ${NAME} --replicas=3`)],
      expect: "kubectl goes on, through another API server. But until the lease has run out, nobody creates the pods.",
      why: "API servers keep no state of their own, so any of them can serve any request.",
      again: true,
      seen: succeeded,
    },
    {
      say: () => "Look at the leases, and wait for the standby.",
      run: () => [kubectl("get leases -n kube-system")],
      expect: "Another node's controller-manager becomes active, 15 to 20\u00a0seconds after the last renewal.",
      why:
        "A standby cannot tell a dead holder from a slow one, so it waits for the lease's whole duration. " +
        "Two active controller-managers would both create the missing pods.",
      seen: takenOver,
    },
    {
      say: () => "List the pods.",
      run: () => listPods(3),
      expect: "Three. They stay pending, because there is no kubelet to run them.",
      again: true,
      seen: (_moment, known) => pods(known) === 3 && "three pods",
    },
    {
      say: (known) => `Start ${victim(known)} again.`,
      run: (known) => [orderNode("restart", victim(known))],
      expect: "Its API server is used again. Its controller-manager stands by: the lease stays where it is.",
      seen: whole,
    },
  ],
};

/** @type {(topology: string, expect: string) => Step} */
const choose = (topology, expect) => ({
  say: () => `Use the ${topology} topology.`,
  run(known) {
    /** @param {Known} later */
    const hasEffect = (later) => plane(later).topology === topology;
    // If the plane has this topology already, the command changes nothing that the page could notice.
    return [{ ...order("topology", topology), hasEffect: hasEffect(known) ? undefined : hasEffect }];
  },
  expect,
  seen: (moment, known) => plane(known).topology === topology && whole(moment, known),
});

/** @type {Step} */
const startBoth = {
  say: () => "Start both nodes again.",
  run: () => TWO_NODES.map((name) => orderNode("restart", name)),
  expect: "All three API servers become ready.",
  seen: whole,
};

/** @type {Scenario} */
const twoNodes = {
  title: "Kubernetes: lose two nodes, stacked and external",
  needs: 3,
  size: 3,
  about: "The same two of three nodes fail, first with etcd on them, then with etcd on machines of its own.",
  ...NEEDS_WHOLE,
  steps: [
    choose("stacked", "Each node has an etcd member, and its API server uses only that one."),
    {
      say: () => "Kill node1 and node2.",
      run: () => TWO_NODES.map((name) => orderNode("kill", name)),
      expect: "The API server of node3 still runs, but is no longer ready.",
      why: "Two of the three members were on these nodes, so etcd has lost its majority.",
      seen: (moment, known) =>
        moment.canLose < 0 &&
        !plane(known).nodes.some(isReady) &&
        `${moment.alive} of ${moment.total} members, and no API server is ready`,
    },
    {
      say: () => "List the Deployments.",
      run: () => [kubectl("get deployments")],
      expect: "It fails: the control plane is down.",
      again: true,
      seen: failed,
    },
    startBoth,
    choose(
      "external",
      "The API servers are restarted with the addresses of all three members, which now count as other machines.",
    ),
    {
      say: () => "Kill node1 and node2 once more.",
      run: () => TWO_NODES.map((name) => orderNode("kill", name)),
      expect: "etcd is not affected. After 20\u00a0seconds at most, node3 holds both leases.",
      why: "Only etcd needs a majority. Of each other component, one is enough.",
      seen: (moment, known) =>
        moment.alive === moment.total &&
        ELECTED.every((kind) => active(plane(known), kind)?.name === "node3") &&
        `${moment.alive} of ${moment.total} members, and node3 holds both leases`,
    },
    {
      say: () => "List the Deployments.",
      run: () => [kubectl("get deployments")],
      expect: "It works.",
      again: true,
      seen: succeeded,
    },
    startBoth,
  ],
};

/** @type {(known: Known) => {name: string, url: string} | undefined} */
const survivor = (known) => plane(known).nodes.find(({ member }) => !known.victims.includes(member));

/** @type {Scenario} */
const lostMajority = {
  title: "Kubernetes: etcd loses its majority",
  needs: 3,
  about: "Every component of Kubernetes keeps running, but etcd cannot commit. What does kubectl say, and why?",
  ...NEEDS_WHOLE,
  steps: [
    {
      say: (known) => `Kill the members ${known.victims.join(" and ")}.`,
      run: (known) => known.victims.map((name) => order("kill", name)),
      expect: "No API server is ready. After ten seconds, the active controller-manager and scheduler exit.",
      why: "They cannot renew their leases, so they must stop before a standby could begin. A kubelet starts them again.",
      seen: (_moment, known) =>
        !plane(known).nodes.some(isReady) &&
        !ELECTED.some((kind) => active(plane(known), kind)) &&
        "no API server is ready, and nobody is active",
    },
    {
      say: () => "List the Deployments.",
      run: () => [kubectl("get deployments")],
      expect: "An error that does not mention etcd: EOF behind HAProxy, a timeout behind the gateway.",
      why: "HAProxy has no healthy API server left, and closes the connection. Reads fail too: they need a majority to be current.",
      again: true,
      seen: failed,
    },
    {
      say: (known) => `Go past the load balancer, and ask the API server of ${survivor(known)?.name} why.`,
      run: (known) => [kubectl("get --raw /readyz", survivor(known))],
      expect: "Its checks of etcd fail.",
      why: "Pods that already run would go on running. But nothing can be changed, and no failed pod is replaced.",
      again: true,
      seen: (_moment, known) =>
        output(known)
          .match(/\[-\]etcd[-\w]* failed/g)
          ?.join(", "),
    },
    {
      say: (known) => `Start ${known.victims.join(" and ")} again.`,
      run: (known) => known.victims.map((name) => order("restart", name)),
      expect: "The API servers become ready without a restart, and the leases are acquired again.",
      seen: whole,
    },
    {
      say: () => "List the Deployments.",
      run: () => [kubectl("get deployments")],
      expect: "It works, and nothing was lost.",
      again: true,
      seen: succeeded,
    },
  ],
};

let asked = { begun: 0, resourceVersion: "" }; // from one step of `toItsKey` to the next
/** @type {(known: Known) => string} "" if the user has asked for it in a terminal */
const resourceVersion = ({ begun }) => (asked.begun === begun ? asked.resourceVersion : "");

/** @type {Scenario} */
const toItsKey = {
  title: "Kubernetes: from kubectl create to its key",
  needs: 1,
  about: "Each object of Kubernetes is one key in etcd. Follow a Deployment there.",
  ...NEEDS_WHOLE,
  steps: [
    {
      say: () => "Make sure that the Deployment does not exist, and ask etcd for its key.",
      run: () => [REMOVE, readKey("")],
      expect: "There is no such key.",
      again: true,
      seen: (_moment, known) => output(known).startsWith("there is no key") && output(known),
    },
    {
      say: () => "Create it.",
      run: () => [CREATE],
      expect: "The load balancer passes the connection to one API server, which writes to etcd.",
      why: "The API server checks who you are, what you may do and whether the object is valid. Nobody else talks to etcd.",
      seen(_moment, known) {
        const before = planeAt(known.history, known.begun)?.nodes;
        const node = plane(known).nodes.find(
          ({ lastRequest, requests }, place) =>
            lastRequest === `create deployments ${NAME}` && requests !== before?.[place].requests,
        );
        return known.answer?.ok && node && `served by the API server of ${node.name}`;
      },
    },
    {
      say: () => "Ask for its resourceVersion.",
      run: () => [kubectl(`get deployment ${NAME} -o jsonpath={.metadata.resourceVersion}`)],
      expect: "A number, which changes whenever the object does.",
      again: true,
      seen(_moment, known) {
        asked = { begun: known.begun, resourceVersion: /^\d+$/.test(output(known)) ? output(known) : "" };
        return asked.resourceVersion;
      },
    },
    {
      say: () => "Read the key from etcd, as it was at the revision with that number.",
      run: (known) => [{ ...readKey(resourceVersion(known)), line: readKey(resourceVersion(known) || "NUMBER").line }],
      expect: "The key was written at exactly that revision. Its value is Protocol Buffers, which begin with k8s.",
      why: "A resourceVersion is etcd's revision. An update is a transaction that succeeds only if it has not changed.",
      again: true,
      seen: (_moment, known) =>
        new RegExp(`at revision ${resourceVersion(known) || "\\d+"}\\)$`).test(output(known)) && output(known),
    },
    {
      say: () => "List its pods.",
      run: () => listPods(1),
      expect: "One pod, which has its own key under /registry/pods/default/.",
      why: "The active controller-manager watches the Deployments. It has created a ReplicaSet, and for that a pod.",
      again: true,
      seen: (_moment, known) => pods(known) === 1 && output(known),
    },
  ],
};

export const scenarios = [nodeDies, twoNodes, lostMajority, toItsKey];
