// Writes a snapshot of Python's memory after the cluster's code is loaded, so that browser tabs start faster.
//
//     node snapshot.mjs FOLDER TARGET        FOLDER is the absolute path of the playground

import { readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";

const [folder, target] = process.argv.slice(2);
const { countArgumentsWith, startPython } = await import(`${folder}/start.mjs`);
const python = await startPython(readFileSync(`${folder}/code.zip`), { _makeSnapshot: true });
python.runPython("import miniraft.playground.worker");
countArgumentsWith(0, python);
writeFileSync(target, gzipSync(python.makeMemorySnapshot()));
