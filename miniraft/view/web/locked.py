"""The page for a visitor whose address does not have the secret. It says where the link is."""

from __future__ import annotations

import html

_PAGE = """<!doctype html>
<html lang="en">
<head>
  <meta charset="utf-8">
  <meta name="viewport" content="width=device-width, initial-scale=1">
  <meta name="color-scheme" content="light dark">
  <title>miniraft: open the link with the secret</title>
  <link rel="icon" href="icon.svg" type="image/svg+xml">
  <link rel="stylesheet" href="style.css">
</head>
<body class="locked">
  <div class="card">
    <h1>miniraft</h1>
    <p>{problem}, so open the link that {advice}</p>
  </div>
</body>
</html>
"""


def locked_page(command: str, *, has_secret: bool) -> str:
    """Returns the HTML. `command` prints the link, if any does. `has_secret`: the visitor has a wrong one."""
    problem = (
        "The secret in this address is wrong or out of date" if has_secret else "The web UI needs a secret"
    )
    if command:
        # The style sheet keeps each span on one line, so that no word breaks at a hyphen.
        words = " ".join(f"<span>{html.escape(word)}</span>" for word in command.split(" "))
        advice = f"this command prints: <code>{words}</code>"
    else:
        advice = "<b>miniraft view</b> has printed in its terminal."
    return _PAGE.format(problem=problem, advice=advice)
