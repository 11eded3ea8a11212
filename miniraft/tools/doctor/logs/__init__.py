"""`doctor --from-log`: diagnoses members from their logs, without a connection.

    files ─► lines ─► timeline ─► diagnosis

`files` does all I/O. `lines` classifies each line by the table in `messages.toml`. `timeline` keeps a bounded
summary for each member, and `diagnosis` separates causes from consequences.
"""
