apiVersion: v2
name: highwater
description: A cluster of Highwater servers with a bucket as its store
version: 0.6.0
appVersion: 0.6.0
