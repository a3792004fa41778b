"""PostgreSQL: connections, their time limits, failovers, and the tables with their migrations."""
