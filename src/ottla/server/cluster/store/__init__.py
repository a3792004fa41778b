"""The cluster's objects, in a bucket, a shared folder or the database.

Most of the cluster uses a store through `Store`, and need not know which kind it is.

    interface.py       `Store`
    object_store.py    the store in a bucket or a folder. Its header tells a slow store from a silent one
    bucket.py          reads a bucket's URL, and creates its S3 client
    client_errors.py   what the errors of that client mean, and what may be shown of them
    folder.py          what only a shared folder needs: syncs, and the check that it is mounted
    transfers.py       when a large transfer may start, and how long it may take
    hedging.py         a second attempt beside a transfer that may have hung
    database_store.py  the store in the database
"""
