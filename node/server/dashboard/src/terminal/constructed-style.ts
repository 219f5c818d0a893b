// A replacement for <style> that works under `style-src 'self'`.
//
// xterm.js generates style elements, which the content security policy blocks. build.js makes it
// create this element instead, which applies the same text as a constructed stylesheet.

class ConstructedStyle extends HTMLElement {
  #sheet = new CSSStyleSheet();
  #text = "";

  override get textContent(): string {
    return this.#text;
  }

  override set textContent(text: string | null) {
    this.#text = text ?? "";
    this.#sheet.replaceSync(this.#text);
  }

  connectedCallback(): void {
    document.adoptedStyleSheets = [...document.adoptedStyleSheets, this.#sheet];
  }

  disconnectedCallback(): void {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((it) => it !== this.#sheet);
  }
}

customElements.define("constructed-style", ConstructedStyle);
