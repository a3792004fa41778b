"""The lite protocol: five unversioned requests. Read `codec`, then `handlers`, then `session`."""
