"""`miniraft drill`: exercises on a local cluster whose members are started from static pod manifests."""
