// All tests, in one process because they share servers. Those that end servers come last.

import "./routes.js";
import "./query.js";
import "./graph.js";
import "./pages.js";
import "./large.js";
import "./reports.js";
import "./audit.js";
import "./layout.js";
import "./tenants.js";
import "./sites.js";
import "./trust.js";
import "./cluster.js";
import "./failures.js";
