"""`ottla storage repair --from-backup`: puts back what a log has lost and a backup still has.

The broker normally only appends to a segment. So the backup's file of the same name has the right bytes at the right
positions, even if it is shorter. The repair copies those of its intact batches that the log lacks, each to its own
position, and leaves everything else in the file as it is. Newer records therefore stay.

The danger is a backup whose file has the same name and *other* content:

* The topic was deleted and created again. So the topic ids must be equal.
* Compaction has rewritten the file, and the backup would bring an erased value back. So both files must be equal
  wherever both are intact. If too little is intact to tell, the backup's file must have the size in the inventory.
* An older backup was restored, and this one has the history that the restore has replaced. So each batch must have the
  leader epoch that the log has noted for its offset. A restore skips epochs, so the two histories share none.

If a check fails, that file is left alone. Nothing is ever given up, so the operator can try another backup.

A file is mended in a copy, which then replaces it. Writing in place would not do: a kill could leave the file ending
between two batches, and without an inventory nothing would show that the rest is missing.

`repair.py` has the order of the steps, `segments.py` the rules for a log's records, and `other_files.py` the rest.
"""
