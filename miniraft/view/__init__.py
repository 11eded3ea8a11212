"""Shows a running cluster: a model of its state (`model/`), the model's inputs (`sources/`), and two UIs.

`terminal/` draws the model in a terminal, and `web/` serves it to the web UI. `page/` has the web UI's files.
They are served unchanged: no build step, no external resources.

Real and simulated members send the same messages; etcd is asked for Status and MemberList. The view starts no
members: whoever does passes it an `Offer` of commands. `web/session.py` and `model/records.py` are the
contract with the web UI. The key browser ("Keys") bypasses the model: `keys/` reads with the client, in a
thread, a bounded amount for each request.

In the web UI, the lessons are data (`introduction.js`, `scenarios.js`), and `guide.js` leads through all of
them. The picture and its legend have only the marks and keys of the step that is shown (`staging.js`). The
values beside the members are read from each member's own data (`copies.js`), and the introduction's slow
election is played from their records (`slow-election.js`).

What the web UI shows, beyond its legends:

- Green, amber and red mean that the cluster can lose a member, can lose none, or takes no puts.
- For a minute after an election, the sentence above the members says why the leader campaigned, and who voted
  for it. In a lesson, the step says that instead.
- For a minute after a write, the line under the members has its path and age. A successful write is hidden
  while puts fail.
- In "Logs compared", the colour is the write's term. `del range` deletes several keys, from the one shown, as
  `del --prefix` does.
- The timeline has the roles, the partitions and the committed writes of all clients. Its rows "OK" and
  "no OK" appear with the page's first put or get, because it sees no other client's answers. A step that
  opens it shows only the time since its lesson began.

A lesson keeps its place after a reload. If the learner stops the wrong member or cuts the wrong link, the
step says what differs, and shows the command that leads back. If a slip cannot be taken back, as when a
member has caught up on a write that it was meant to miss, the scenario asks to begin again. The page cannot
see a get or a refused put in a terminal, so such a step also has the button "I typed it".

Under Compose, a lesson that needs a member back shows `docker compose start` if that member's connection has
closed, and `docker compose unpause` if the member has only fallen silent. The other command follows below it.

If authentication is enabled in a `miniraft cluster` that was started with --no-tls, its members refuse the
built-in view. It can then only kill and restart members by name, but `miniraft view --user root` shows the
cluster.

In another Compose file, --compose makes the page show `docker compose` commands. For these to work, each
member's service must have the member's name, and the view's service must be named `view`. The variables
`MINIRAFT_LINK_*` and the volume `web-ui` in miniraft's docker-compose.yml keep the link.

Where the view sees the keys of the last log entries and the key browser is on, each member also shows the key
that was put last, by any client, with the beginning of its own copy of the value. For this, the page reads
that key from every member. It stops following other clients while they put several different keys a second.
"""
