"""Record delivery for share groups (KIP-932). Membership is in `groups.share`.

A partition's leader (`manager`) holds the sessions and the acquisition locks, in memory. The share coordinator
(`coordinator`) stores which records are finished and how often the others were delivered. They may be on different
brokers, and communicate only through `Peers`.
"""
