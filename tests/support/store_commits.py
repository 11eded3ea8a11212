"""Commits a store without a StoreCommitter."""


def commit_all(store):
    """Commits all pending changes, in the calling thread."""
    commit = store.begin_commit()
    commit.write()
    commit.finish()
