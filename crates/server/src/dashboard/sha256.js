// Computes the SHA-256 (FIPS 180-4) of a file. Web Crypto cannot be used: it is unavailable over plain HTTP, and it
// needs the whole file in memory.

const BLOCK_SIZE = 64;
/** The bytes to read at a time. It must be a multiple of the block size. */
const CHUNK_SIZE = 1 << 20;

const PRIMES = [];
for (let number = 2; PRIMES.length < 64; number++) {
  if (PRIMES.every((prime) => number % prime)) PRIMES.push(number);
}
// The standard's constants are the first 32 bits of the fractional parts of these roots.
const INITIAL_STATE = Int32Array.from(PRIMES.slice(0, 8), (prime) => (Math.sqrt(prime) % 1) * 2 ** 32);
const ROUND_CONSTANTS = Int32Array.from(PRIMES, (prime) => (Math.cbrt(prime) % 1) * 2 ** 32);

/** @type {(word: number, bits: number) => number} */
const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));

/**
 * Updates `state` with each block. The single-letter names are those of the standard.
 * @param {Int32Array} state
 * @param {ArrayBuffer} blocks
 */
function compress(state, blocks) {
  const view = new DataView(blocks);
  const w = new Int32Array(64);
  for (let offset = 0; offset < blocks.byteLength; offset += BLOCK_SIZE) {
    for (let t = 0; t < 16; t++) w[t] = view.getInt32(offset + 4 * t);
    for (let t = 16; t < 64; t++) {
      const sigma0 = rotate(w[t - 15], 7) ^ rotate(w[t - 15], 18) ^ (w[t - 15] >>> 3);
      const sigma1 = rotate(w[t - 2], 17) ^ rotate(w[t - 2], 19) ^ (w[t - 2] >>> 10);
      w[t] = w[t - 16] + sigma0 + w[t - 7] + sigma1;
    }
    let [a, b, c, d, e, f, g, h] = state;
    for (let t = 0; t < 64; t++) {
      const t1 = (h + (rotate(e, 6) ^ rotate(e, 11) ^ rotate(e, 25)) + ((e & f) ^ (~e & g)) + ROUND_CONSTANTS[t] + w[t]) | 0;
      const t2 = ((rotate(a, 2) ^ rotate(a, 13) ^ rotate(a, 22)) + ((a & b) ^ (a & c) ^ (b & c))) | 0;
      h = g;
      g = f;
      f = e;
      e = (d + t1) | 0;
      d = c;
      c = b;
      b = a;
      a = (t1 + t2) | 0;
    }
    [a, b, c, d, e, f, g, h].forEach((word, index) => { state[index] += word; });
  }
}

/**
 * @param {number} size The length of the message in bytes.
 * @returns {DataView} A 1 bit, zeros and the length in bits, which together complete the last block.
 */
function padding(size) {
  const length = Math.ceil((size + 9) / BLOCK_SIZE) * BLOCK_SIZE - size;
  const view = new DataView(new ArrayBuffer(length));
  view.setUint8(0, 0x80);
  view.setBigUint64(length - 8, BigInt(size) * 8n);
  return view;
}

/**
 * @param {Blob} file
 * @param {(fraction: number) => void} [onProgress] May throw to stop the computation.
 * @returns {Promise<string>} The digest in hexadecimal.
 */
export async function sha256(file, onProgress) {
  const state = INITIAL_STATE.slice();
  const message = new Blob([file, padding(file.size)]);
  for (let offset = 0; offset < message.size; offset += CHUNK_SIZE) {
    onProgress?.(offset / message.size);
    compress(state, await message.slice(offset, offset + CHUNK_SIZE).arrayBuffer());
  }
  return Array.from(state, (word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}
