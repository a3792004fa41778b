"""Required groups, and the reports of records that groups have missed."""
