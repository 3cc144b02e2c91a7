# The faults of every run of CI. A seed would draw other ones whenever a kind is added.
- {at: 1, kind: fill-disk, hosts: [leader], seconds: 8, value: 0}
- {at: 2, kind: kill-agent, hosts: [node-1], seconds: 4, value: 0}
- {at: 11, kind: power-cut, hosts: [leader], seconds: 3, value: 0}
- {at: 12, kind: unplug-node, hosts: [node-3], seconds: 7, value: 0}
- {at: 30, kind: restore, hosts: [], seconds: 3, value: 0}
