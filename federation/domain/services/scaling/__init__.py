"""Learn from a service's own load how many replicas to keep in a region (ADR 46).

history    records the load
policy     turns features of the recent load into a number of replicas
training   searches for a policy on replays of the history, and tests it
scaler     chooses between that policy and the reactive rule
store      holds the scalers of all services, and stores their state
"""
