// The types of what a source sends, which miniraft/view/model/records.py defines, and of what the page makes of it.
// Times are milliseconds since the epoch on the source's clock. Members are names.

/** @import { Begins } from "./preparation.js" */

/** @typedef {{name: string, id: string, url: string, peerUrls: string[], learner: boolean, started: boolean}} Listed */
/** @typedef {{member: string, granted: boolean, reason: string}} Vote */
/** @typedef {{term: number, preVote: boolean, needed: number, votes: Vote[], time: number}} Round */
/** @typedef {{index: number, term: number, operation: string, key: string, origin: string, value?: string}} Entry */
/** @typedef {{members: string[], voters: number, total: number, needs: number}} Side */
/** @typedef {{time: number, links: [string, string][], sides: Side[]}} Cuts */
/** @typedef {{commit: number, applied: number, last: number, revision: number, entries: Entry[]}} Log */
/** @typedef {{term: number, revision: number, applied: number, committed: number, bytes: number}} Report */

/**
 * @typedef {object} Pulse
 * @property {number} time
 * @property {string} member
 * @property {{remainingMs: number, lengthMs: number} | null} timer
 * @property {Record<string, number>} silenceMs since the last message of each peer
 * @property {Record<string, number>} match the last index that each follower has confirmed to this leader
 */

/**
 * A message between members. Only the playground reports these.
 * @typedef {object} Message
 * @property {number | string} id
 * @property {number} time
 * @property {number} arrives
 * @property {string} from
 * @property {string} to
 * @property {string} type
 * @property {number} term
 * @property {"sent" | "dropped" | "delayed"} fate
 * @property {Record<string, unknown>} fields
 */

/**
 * @typedef {object} ClusterEvent
 * @property {"event"} kind
 * @property {number} time
 * @property {string} member
 * @property {string} other
 * @property {string} text
 * @property {string} category
 * @property {string} action
 * @property {string} step
 * @property {number} term
 */

/**
 * A member at one time.
 * @typedef {object} Member
 * @property {string} name
 * @property {"running" | "paused" | "down" | "unknown"} status
 * @property {string} state the source's word for the status, such as "killed" or "unreachable"
 * @property {string} role
 * @property {number} term
 * @property {string} leader
 * @property {boolean} votes whether it counts for the quorum
 * @property {boolean} [answers]
 * @property {number | null} [pid]
 * @property {Report | null} [report]
 * @property {boolean} [heard] by another member, though the source cannot reach it
 * @property {string} [absence] of an unreachable one, if known: its connection is "closed", or only "silent"
 * @property {string} [refusal] why it refuses the viewer, and what to do; its role is then "refuses"
 * @property {string} [why] it last stood: "timeout", "disconnected", "transfer", "first", "restore" or "forced"
 * @property {number} [silenceMs] before it last stood
 * @property {Round} [cast]
 * @property {Round} [received]
 * @property {Pulse} [pulse]
 * @property {Log} [log]
 */

/**
 * The cluster at one time.
 * @typedef {object} Moment
 * @property {number} time
 * @property {Member[]} members
 * @property {Member | null} leader
 * @property {number} term
 * @property {number} alive
 * @property {number} total
 * @property {number} quorum
 * @property {number} canLose
 * @property {Member[]} refusing those that refuse the viewer
 * @property {string[]} alarms each makes all members refuse puts
 * @property {Cuts} cuts
 */

/**
 * What `hello` says of the source.
 * @typedef {object} Cluster
 * @property {Map<string, {name: string, url: string, start?: string}>} members also removed ones
 * @property {number} size the number of members now
 * @property {Set<string>} answering the members that answer now
 * @property {string} source
 * @property {string[]} can
 * @property {Record<string, string>} commands
 * @property {"full" | "status"} detail
 * @property {string} arguments
 * @property {string} etcdctl
 * @property {boolean} mayReadAll whether the page may read keys that its user has not named
 */

/**
 * @typedef {object} Answer
 * @property {boolean} ok
 * @property {boolean} [is_unknown] a put has no OK, but may have been applied, or may still be
 * @property {string} [message]
 * @property {string} [text]
 * @property {string} [detail]
 * @property {number} [index] of the entry, for a put that was typed in a terminal
 * @property {string} [member]
 */

/**
 * One of: a command for a member, a put or get, the writer's switch, or any POST. `line` is the shell line to show.
 * @typedef {object} Action
 * @property {string} [command]
 * @property {string} [member]
 * @property {string} [operation]
 * @property {string} [key]
 * @property {string} [value]
 * @property {boolean} [serializable]
 * @property {boolean} [needsLeader]
 * @property {boolean} [write]
 * @property {string} [post]
 * @property {Record<string, any>} [body]
 * @property {string} [line]
 * @property {(known: Known) => boolean} [hasEffect] for a POST: whether its line has been typed in a terminal
 */

/**
 * What the steps of a scenario know.
 * @typedef {object} Known
 * @property {string} leader at the start
 * @property {number} term at the start
 * @property {string[]} all
 * @property {string[]} others
 * @property {string[]} victims as many of the others as it takes to lose the quorum
 * @property {number} begun
 * @property {number} doneAt when the latest step was run
 * @property {Moment} now
 * @property {Moment} before for a step that stands alone: the cluster when its action began
 * @property {Action[]} writes those that such a step has sent
 * @property {import("./copies.js").Copies} copies
 * @property {Cluster} cluster
 * @property {{on: boolean}} writer
 * @property {Answer} [answer] to the step's last put, get or POST
 * @property {ClusterEvent[]} events
 * @property {import("./history.js").History} history
 */

/**
 * @typedef {object} Step
 * @property {string | ((known: Known) => string)} say
 * @property {string} [idea] what to know before the action
 * @property {(known: Known) => string} [label] of the button
 * @property {(known: Known) => Action[]} [run]
 * @property {string | ((known: Known) => string)} [expect]
 * @property {string[]} [marks] what the picture draws, see `Lesson`; without, that follows from the actions
 * @property {string[]} [keys] of which each member shows its copy; without, that follows from the actions too
 * @property {number[]} [sizes] of the clusters to compare, in place of the picture
 * @property {string} [tooLate] for a step whose last action, a put, races the cluster: what to say if it loses
 * @property {boolean} [again] whether it may be repeated until its result is seen
 * @property {(known: Known) => string | false | undefined} [spoiled] before it is run: what has happened that makes its
 *   expected result false for good. Which members must run, and which links be cut, follows from the earlier steps.
 * @property {(known: Known) => string | false | undefined} [missed] the same, after it has been run
 * @property {string | ((known: Known) => string)} [why] a function is asked once the result has been seen
 * @property {(known: Known) => string} [quote] a flag to show below the reason
 * @property {(known: Known) => string | false} [overtaken] a text, if all that the step is for has happened unseen
 * @property {(known: Known) => string} [typed] its result, if the user says that its line was typed
 * @property {string} [shows] the panel that is open while it is shown
 * @property {(moment: Moment, known: Known) => string | false | null | undefined} [seen] a text, once it has happened
 *
 * Only for a step that stands alone, which also shows its election in slow motion:
 * @property {Begins | ((now: Moment, cluster: Cluster) => Begins)} [begins] the cluster that it needs; without, any
 * @property {(known: Known) => Action[] | false} [writes] to send after `run`; false: not yet
 * @property {boolean} [hasFour] it needs a source that can change the size
 * @property {boolean} [leavesAllUp] going on to the next step starts the members that this one has killed
 */

/**
 * @typedef {object} Scenario
 * @property {string} title
 * @property {string} [heading] of its cover, in place of the title
 * @property {string} about
 * @property {boolean} [isLoose] each step stands alone, so it can be skipped or repeated, and a slip costs only that step
 * @property {number} [needs] the least number of members
 * @property {number} [size] the exact number of members; the page adds or removes some first
 * @property {string[]} [uses] what the source must be able to do, as in `Cluster.can`
 * @property {boolean} [hurried] the source must do it itself, as there is no time to type a command
 * @property {(moment: Moment, history: import("./history.js").History) => string} [ready] why it cannot start yet, or ""
 * @property {Action[]} [repair] what makes it ready
 * @property {Action[]} [undo] what takes back its changes when it is left, beyond those of members and links
 * @property {Step[]} steps
 */

export {};
