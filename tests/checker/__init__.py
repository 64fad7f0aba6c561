"""Checks the manual's guarantees on real nodes, under overlapping faults and routine operations.

A seed gives a `schedule`. While `faults` and `operations` apply it to a `mesh`, the clients of the
`workload` write a `history`. Then a `survey` asks the nodes what they hold, and the `oracles` judge
both. Start reading at `storm`.
"""
