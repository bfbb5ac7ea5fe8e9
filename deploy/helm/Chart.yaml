apiVersion: v2
name: highwater
description: A cluster of Highwater servers with a bucket as its store
version: 0.5.0
appVersion: 0.5.0
