"""`doctor --from-log`: diagnoses members from their logs, without a connection.

    files ─► lines ─► timeline ─► history ─► verdicts ─► diagnosis

`files` does all I/O. `lines` classifies each line by the table in `messages.toml`. `timeline` finds the
member that wrote it, whose `history` is a bounded summary. `verdicts` decides what still holds at the end of
the log, and `diagnosis` separates causes from consequences.

A log shows a problem if the last start has failed, if a lost peer, a missing leader or an alarm has not
ended, or if the member has crashed twice in the last day. A frequent warning in the last five minutes is a
problem too, and so is a sync of 3 s. A warning that is rare or has stopped is a note, and so are expired
tokens and a single rejected handshake. If a log of miniraft ends during a start, the cause that the member
has logged for its wait is a problem, even if it was logged only once.

`doctor --from-log` reads JSON and text logs of etcd 3.4 to 3.7 and of miniraft. They may be excerpts,
compressed with gzip or encoded as UTF-16, and may have the prefixes of journalctl, `kubectl logs`, CRI or
Compose. If such a prefix names the container or program, `doctor` ignores the lines of other programs. If the
lines have no timestamps, they all count as recent.
"""
