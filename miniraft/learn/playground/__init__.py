"""A whole cluster in a browser tab: real members on simulated servers, driven by the browser's clock.

`page/worker.js` runs this in a Web Worker, and the web UI of `miniraft cluster` shows it.
`miniraft playground` (`command.py`, `build.py`) writes and serves the files.
"""
