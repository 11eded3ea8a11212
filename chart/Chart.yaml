apiVersion: v2
name: miniraft
description: An etcd in Python, as a StatefulSet whose members follow its pods
type: application
version: 0.12.1
appVersion: "0.12.1"
kubeVersion: ">=1.27.0-0"
keywords: [etcd, raft]
