"""What happened in a cluster (`model/`), where that comes from (`sources/`), and its two renderings.

`terminal/` draws it in a terminal, and `web/` serves it to a browser. `page/` has the files for the browser.
They are served unchanged: no build step, no external resources.
"""
