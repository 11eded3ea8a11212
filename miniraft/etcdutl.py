"""`python -m miniraft.etcdutl`, an earlier name of `python -m miniraft.migrate.etcdutl`."""

from miniraft.migrate.etcdutl.__main__ import main

if __name__ == "__main__":
    main()
