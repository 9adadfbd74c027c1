"""The catalog of stored data, and the loop that keeps enough copies of it (ADR 57).

items.py              which items a task has
entries.py            their stored rows and indexes
catalog.py            the tasks whose items are in memory, and reads of the others
queues.py             which items that lack a copy can get one now
departures.py         which items depend on a region that leaves
controller.py         the loop
item_copies.py        its step for an item that never changes
checkpoint_copies.py  its step for a checkpoint, of which regions have different snapshots
view.py               what the API shows
"""
