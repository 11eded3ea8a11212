// Starts Python with the cluster's code, in a tab (worker.js) and to create its memory snapshot (../snapshot.mjs).

import { loadPyodide } from "./python/pyodide.mjs";

const ENVIRONMENT = {
  PYTHONPATH: "/code.zip",
  PYTHONWARNINGS: "ignore:As the c extension", // google_crc32c has no C extension here
  PYTHONNODEBUGRANGES: "1", // saves half a megabyte
};

export const startPython = (code, options) => loadPyodide({
  env: ENVIRONMENT,
  fsInit: async (files) => files.writeFile("/code.zip", new Uint8Array(await code)),
  ...options,
});
