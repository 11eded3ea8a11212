"""What all command lines share: etcdctl-py, etcdutl-py and the commands of `miniraft`.

Modules:
    overview     the commands of `miniraft`
    invocation   runs a command line; the call object that each command gets
    command      commands and groups; `flags` parses their flags, and `help` describes them
    options      the global flags and the ETCDCTL_* variables
    cluster      connects to the members with miniraft.client
    endpoints    chooses the URL of each endpoint, and loads the certificates
    parallel     asks several members at once
    keys/        choosing keys, and showing their values
    splits       detects split brain
    output       the formats of --write-out
    failure      errors of commands, and advice for errors of the server
    mistakes     advice for command lines that were damaged by copying, or written for API version 2
"""
