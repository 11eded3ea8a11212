"""`doctor --from-log`: diagnoses members from their logs, without a connection.

    files ─► lines ─► timeline ─► history ─► verdicts ─► diagnosis

`files` does all I/O. `lines` classifies each line by the table in `messages.toml`. `timeline` finds the
member that wrote it, whose `history` is a bounded summary. `verdicts` decides what still holds at the end of
the log, and `diagnosis` separates causes from consequences.

A log shows a problem if the last start has failed, if a lost peer, a missing leader or an alarm has not
ended, or if the member has crashed twice in the last day. A frequent warning in the last five minutes is a
problem too, and so is a sync of 3 s. A warning that is rare or has stopped is a note, and so are expired
tokens and a single rejected handshake.
"""
