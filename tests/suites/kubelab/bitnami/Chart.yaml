apiVersion: v2
name: etcd
version: 1.0.0
description: One etcd member with the names, the user and the restore of Bitnami's chart. Its claim goes with the StatefulSet.
