"""What happened in a cluster (`model/`), where that comes from (`sources/`), and its two renderings.

`terminal/` draws it in a terminal, and `web/` serves it to a browser. `page/` has the files for the browser.
They are served unchanged: no build step, no external resources.

Real and simulated members send the same messages; etcd is asked for Status and MemberList. The view runs
nothing: whoever does passes it an `Offer` of commands. `web/session.py` and `model/records.py` are the
contract with the page. "Keys" bypasses the model: `keys/` reads with the client, one bounded piece for each
request of the page, in a thread.

On the page, the introduction is data (`screens.js`). Each step lists the marks that the picture draws, and
the legend has just those (`lesson.js`). The values beside the members are read from each member's own data
(`copies.js`), and the slow election is played from their records (`slow-election.js`).
"""
