"""`doctor --from-log`: diagnoses members from their logs, without a connection.

    files ─► lines ─► timeline ─► history ─► verdicts ─► diagnosis

`files` does all I/O. `lines` classifies each line by the table in `messages.toml`. `timeline` finds the
member that wrote it, whose `history` is a bounded summary. `verdicts` decides what still holds at the end of
the log, and `diagnosis` separates causes from consequences.
"""
