def expectation(n, v): return v, []
