import "./styles/base.css";
import "./styles/controls.css";
import "./styles/content.css";
import { render } from "preact";
import { App } from "./shell/app";

render(<App />, document.getElementById("app")!);
