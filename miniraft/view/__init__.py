"""What happened in a cluster, and its two renderings: a page for the browser and a screen for the terminal.

`page/` has the files for the browser. They are served unchanged: no build step, no external resources.
"""
