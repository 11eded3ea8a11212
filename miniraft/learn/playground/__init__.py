"""A whole cluster in a browser tab: real members on simulated servers, driven by the browser's clock.

`page/worker.js` runs this in a Web Worker, and the web UI of `miniraft cluster` shows it.
`miniraft playground` (`command.py`, `build.py`) writes and serves the files.

The controls of the page:

- A step advances time by 10 ms, or to the next event if that is later.
- In real time the diagram replays a few messages slowly. At any slower speed it shows every message in
  flight, which takes 20 to 28 ms of simulated time.
- To drop or delay a message that has already arrived, the run first rewinds.
- The slider, and a click on an event or an action, jump to that moment. The later actions are replayed until
  the user does something else.
- "Hold requests for votes" holds them until they are released together. With the leader paused, the vote
  splits: the term has no leader, and new timers decide the next.

A link replays a run. The replay starts a second before the first action, and reports at the end whether it
was exact. On another miniraft version it may not be.

A link holds at most an hour, 2,000 actions and 32,000 characters. Rewinding replays from the start, so it is
slower in long runs.
"""
