"""etcdctl-py: etcd's command line.

Commands, flags, variables, exit codes and output are the same as in etcdctl. Help texts and advice are our
own.

Modules:
    cli          the table of commands, and the call object that each command gets
    commands/    one module for each subject, with a function for each command, under `@command`
    backups/     where `backup` keeps its files, and which ones
    doctor/      the facts that `doctor` gathers, and its checks
    du/          how `du` reads a keyspace and adds it up
    command      commands, groups, and one run from arguments to exit code; also used by etcdutl-py
    options      the global flags and the ETCDCTL_* variables
    endpoints    turns the endpoints as they were written into URLs
    cluster      connects to the members with miniraft.client
    roots        finds the prefixes of Kubernetes's keys
    splits       recognises several clusters under one cluster id
    output       the formats of --write-out
    failure      errors of commands, and advice for errors of the server
    mistakes     advice for command lines that were damaged by copying, or written for API version 2
"""

import miniraft  # noqa: F401 (first, because it takes the working directory off the search path of `python -m`)
