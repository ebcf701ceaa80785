apiVersion: v2
name: quorate
description: An etcd cluster that replaces its own members
type: application
version: 0.5.0
# The image's tag. In a release, it names that build.
appVersion: "3.7.4"
kubeVersion: ">=1.27.0-0"
