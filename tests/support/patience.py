"""The timeout for anything that a test expects to happen. It is long because machines may be busy."""

PATIENCE_SECONDS = 60.0
