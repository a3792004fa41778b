"""The cluster's objects, in a bucket, a shared folder or the database."""
