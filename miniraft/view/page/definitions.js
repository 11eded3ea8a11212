// The glossary. `python -m docs.tools.reference` generates docs/reference/glossary.md from it.
// `forms` is a regular expression for the words on the page that get the definition, or "" for none.

export const DEFINITIONS = [
  {
    name: "Acknowledged",
    forms: "acknowledged",
    text: "The client has received OK, so the write is committed. A write without an answer may or may not have happened.",
  },
  {
    name: "Applied",
    forms: "applied",
    text: "A committed entry is applied when a member has carried it out on its own copy of the keys. All members do so in the order of the log.",
  },
  {
    name: "Bookkeeping",
    forms: "bookkeeping",
    text: "Entries that change none of your keys. A new leader begins its term with an empty one, so that it can commit those of earlier terms. Members also record their addresses and the list of members.",
  },
  {
    name: "Can lose",
    forms: "can\\slose",
    text: "How many more members may fail before the cluster has no majority. At 0 it still works, but the next failure stops it.",
  },
  {
    name: "Candidate",
    forms: "candidates?",
    text: "A member that has begun a new term, has voted for itself, and asks the others for their votes.",
  },
  {
    name: "Committed",
    forms: "(?:un)?committed|commit",
    text: "The leader commits an entry of its own term once a majority has it on disk, and all earlier entries with it. No leader can undo a committed entry. Any other may be overwritten, even one that a majority has.",
  },
  {
    name: "Compaction",
    forms: "compaction|compacted",
    text: "Discards the history before a revision. The present value of each key stays.",
  },
  {
    name: "Defragmentation",
    forms: "",
    text: "Rewrites a member's database file, to give the space that compaction has freed back to the disk.",
  },
  {
    name: "Election",
    forms: "elections?|elects?|elected",
    text: "How the members choose a leader: one asks the others for their votes, and leads if it gets those of a majority, counting its own.",
  },
  {
    name: "Election timer",
    forms: "election\\stime(?:r|out)s?|timers?",
    text: "How long a follower waits without hearing from a leader before it asks for votes. The length is random, by default 1 to 2 seconds, so that one member is usually first.",
  },
  {
    name: "Endpoint",
    forms: "",
    text: "The URL at which clients reach a member, by default on port 2379.",
  },
  {
    name: "Entry",
    forms: "entry|entries",
    text: "One change in the log, such as a put. It carries the term of the leader that added it.",
  },
  {
    name: "Follower",
    forms: "followers?|follows",
    text: "A member that copies the leader's log, and passes the writes of its clients on to the leader.",
  },
  {
    name: "Heartbeat",
    forms: "heartbeats?",
    text: "A small message by which the leader tells each follower that it is alive, by default ten times a second.",
  },
  {
    name: "Index",
    forms: "index",
    text: "The number of an entry: its place in the log.",
  },
  {
    name: "Key",
    forms: "",
    text: "The name under which a value is stored. A put writes a key's value, and a get reads it.",
  },
  {
    name: "Leader",
    forms: "leader|leads",
    text: "The member that puts all writes in order and sends them to the others. The members elect at most one in each term.",
  },
  {
    name: "Learner",
    forms: "learners?",
    text: "A new member that copies the data but does not vote or count for the majority. Once it has caught up, it can be promoted to a voter.",
  },
  {
    name: "Lease",
    forms: "",
    text: "A timer that a client has to keep renewing. When it runs out, the keys attached to it are deleted.",
  },
  {
    name: "Linearizable read",
    forms: "linearizable",
    text: "A read that sees every write acknowledged before it. It needs a majority, and is the default.",
  },
  {
    name: "Log",
    forms: "(?<!docker compose (?:-f .+ )?)logs?",
    text: "The numbered list of all changes, in the order that the leader gave them. Each member keeps a copy on its disk.",
  },
  {
    name: "Majority",
    forms: "majority",
    text: "More than half of all voters, including those that are down: 2 of 3, 3 of 4, 3 of 5. Every write and every election needs one.",
  },
  {
    name: "Member",
    forms: "members?",
    text: "One running etcd program, with its own copy of all the data. The members together are the cluster.",
  },
  {
    name: "Partition",
    forms: "partition(?:s|ed)?|split",
    text: "A network fault that leaves members running but unable to reach each other. At most one side has a majority, and only that side goes on.",
  },
  {
    name: "Peer",
    forms: "peers?",
    text: "Another member of the same cluster. Members reach each other at their peer URLs, by default on port 2380.",
  },
  {
    name: "Pre-candidate",
    forms: "pre-candidates?",
    text: "A member that hears no leader and asks for pre-votes. If a majority says yes, it becomes a candidate.",
  },
  {
    name: "Pre-vote",
    forms: "pre-votes?",
    text: "A trial before an election: would you vote for me? It changes no term, so a member that cannot win does not disturb the others.",
  },
  {
    name: "Quorum",
    forms: "quorum",
    text: "The number of voters that make a majority. With fewer running and connected, writes and linearizable reads fail.",
  },
  {
    name: "Quota",
    forms: "",
    text: "The size that the database may reach. Beyond it the cluster raises the alarm NOSPACE, and refuses puts until space is freed and the alarm is disarmed.",
  },
  {
    name: "Raft",
    forms: "Raft",
    text: "The rules by which the members elect a leader and keep their logs the same.",
  },
  {
    name: "Replication",
    forms: "replication|replicates?",
    text: "The leader sends each new entry to the followers, which add it to their own logs. A follower drops entries that conflict with the leader's.",
  },
  {
    name: "Revision",
    forms: "revisions?",
    text: "A counter for the whole cluster that rises by one with each write that changes keys. Earlier revisions can be read until they are compacted.",
  },
  {
    name: "Self-healing",
    forms: "",
    text: "A mode in which the leader adds, removes and replaces members by itself, to match the members that you have declared. A member that has lost its data then only has to start with an empty data directory. The Compose files and the Helm chart turn it on.",
  },
  {
    name: "Serializable read",
    forms: "serializable",
    text: "A read that one member answers from its own copy. It works without a majority, but may be out of date.",
  },
  {
    name: "Snapshot",
    forms: "snapshots?",
    text: "A copy of all the data at one moment. It serves as a backup, and brings a member up to date that is too far behind for the log.",
  },
  {
    name: "Split brain",
    forms: "",
    text: "Two groups of members both accept writes, so their data drifts apart. A network partition cannot cause this, because only one side has a majority. An operator can, by forcing a new cluster or restoring a backup while the other members keep running.",
  },
  {
    name: "Term",
    forms: "terms?",
    text: "A numbered period with at most one leader. Each election begins a new term, and a member that hears of a higher term gives way. After a restore, miniraft takes the term from the clock, so it is very large.",
  },
  {
    name: "Transaction",
    forms: "",
    text: "Comparisons, and the reads and writes that depend on them, carried out as one step.",
  },
  {
    name: "Vote",
    forms: "votes?",
    text: "A member has one vote in each term. It gives it only to a candidate whose log is at least as up to date as its own: the last entry has a higher term, or the same term and at least the same index.",
  },
  {
    name: "Voter",
    forms: "voters?",
    text: "A member that votes and counts for the majority. Every member is one, unless it is a learner.",
  },
  {
    name: "WAL (write-ahead log)",
    forms: "",
    text: "The files in which a member stores its log and its votes. A member syncs an entry to its WAL before it confirms that entry, so that it still has the entry after a crash or a power cut.",
  },
  {
    name: "Watch",
    forms: "",
    text: "A request that stays open and reports each change of a key, or of a range of keys, in order.",
  },
];
