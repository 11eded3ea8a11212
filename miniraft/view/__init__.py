"""Shows a running cluster: a model of its state (`model/`), the model's inputs (`sources/`), and two UIs.

`terminal/` draws the model in a terminal, and `web/` serves it to the web UI. `page/` has the web UI's files.
They are served unchanged: no build step, no external resources.

Real and simulated members send the same messages; etcd is asked for Status and MemberList. The view starts no
members: whoever does passes it an `Offer` of commands. `web/session.py` and `model/records.py` are the
contract with the web UI. The key browser ("Keys") bypasses the model: `keys/` reads with the client, in a
thread, a bounded amount for each request.

In the web UI, the introduction is data (`screens.js`). Each step lists the marks that the picture draws, and
the legend has just those (`lesson.js`). The values beside the members are read from each member's own data
(`copies.js`), and the slow election is played from their records (`slow-election.js`).
"""
