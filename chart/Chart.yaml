apiVersion: v2
name: miniraft
description: An etcd in Python, as a StatefulSet whose members follow its pods
type: application
version: 0.14.0
appVersion: "0.14.0"
kubeVersion: ">=1.27.0-0"
keywords: [etcd, raft]
